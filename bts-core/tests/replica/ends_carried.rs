//! Tests of ended sessions in the next configuration.

use bts_core::message::{Refused, ReplyBody};

use crate::ends::{assert_all_forgotten, end, sibling, take_of, won};
use crate::forget::{A_WHILE, ALL};
use crate::initial_state::next;
use crate::merge::{log_of, merged};
use crate::signed_messages::{Client, Target, task};
use crate::support::World;

/// Creates a cluster in which a session won an entry and then crashed. Only the replicas in `told` have logged the end of the
/// session.
fn scene(told: &[u16]) -> (World, Client, Target) {
    let mut world = World::of_four();
    let crashed = world.client(1);
    let target = won(&mut world, &crashed, 1);
    // The replicas cannot tell each other of the end.
    ALL.iter().for_each(|i| world.isolate(*i));
    for i in told {
        assert_eq!(
            end(&mut world, &crashed, *i, crashed.at),
            Some(ReplyBody::Ack)
        );
    }
    (world, crashed, target)
}

/// The next configuration forgets the decisions that an ended session won. So it must not vote for further take requests of the
/// session, whose client would never learn that they won.
#[test]
fn ends_r69_survive_a_change() {
    for told in [&[0][..], &[0, 2], &ALL] {
        let (world, _, target) = scene(told);
        let state = merged(&world, &[], |i| log_of(&world, i)).expect("nobody lies");
        assert!(state.last_take(&target.id).is_some(), "by {told:?}");
        let mut world = next(&world, &state, &[]);
        let (returned, successor) = (world.client(1), sibling(&mut world, 1, 9));
        let new = world.out(&successor, 2, task(2), &ALL);
        for i in ALL {
            let reply = take_of(&mut world, &returned, i, &new);
            assert_eq!(reply, Some(ReplyBody::Refused(Refused::SessionEnded)));
        }
        world.pass(A_WHILE);
        assert_all_forgotten(&mut world, &successor, &target);
    }
}
