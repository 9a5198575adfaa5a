//! Tests of listings of spaces.

use bts_core::client::{Op, Outcome};
use bts_core::ids::{PublicKey, RequestId, SpaceName};
use bts_core::message::{ClientBody, ReplyBody, SpaceUsage, SpacesPage};

use crate::harness::Harness;

fn begin() -> (Harness, Vec<(u16, RequestId)>) {
    let mut harness = Harness::of_four();
    harness.invoke(Op::Spaces { after: None });
    let asked = asked(&mut harness);
    (harness, asked)
}

fn asked(harness: &mut Harness) -> Vec<(u16, RequestId)> {
    harness.sent_where(|body| matches!(body, ClientBody::Spaces { .. }))
}

fn usages(spaces: &[(&str, u64)]) -> Vec<SpaceUsage> {
    let usage = |&(name, size): &(&str, u64)| SpaceUsage {
        name: SpaceName::new(name).expect("a name"),
        entries: size,
        bytes: size,
        clients: (size > 0)
            .then_some((PublicKey([1; 32]), size))
            .into_iter()
            .collect(),
    };
    spaces.iter().map(usage).collect()
}

fn page(spaces: &[(&str, u64)], is_last: bool) -> ReplyBody {
    let spaces = usages(spaces);
    ReplyBody::Spaces(SpacesPage { spaces, is_last })
}

/// Replica 0 inflates `a`, invents `b`, and hides `c`. Replica 1 lacks `d`.
#[test]
fn spaces_r49_liar_neither_hides_nor_inflates() {
    let (mut harness, first) = begin();
    harness.answer_each(&[first[0]; 2], &page(&[("a", 99), ("b", 9)], true));
    harness.answer_each(&first[1..2], &page(&[("a", 1), ("c", 3)], true));
    harness.assert_pending();
    harness.answer_each(&first[2..3], &page(&[("a", 1), ("c", 3), ("d", 4)], true));
    let expected = usages(&[("a", 1), ("b", 0), ("c", 3), ("d", 0)]);
    assert_eq!(harness.outcome(), Outcome::Spaces(expected, None));
}

#[test]
fn spaces_r49_short_pages_of_a_liar_do_not_shorten_the_part() {
    let (mut harness, first) = begin();
    harness.answer_each(&first[..1], &page(&[("0", 9)], false));
    harness.answer_each(&first[1..2], &page(&[("a", 1), ("b", 2)], false));
    harness.answer_each(&first[2..3], &page(&[("b", 2), ("c", 3)], false));
    harness.assert_pending();
    let again = asked(&mut harness);
    assert_eq!(again.len(), 1);
    harness.answer_each(&again, &page(&[("0", 9), ("z", 9)], true));
    harness.assert_pending();
    harness.answer_each(&first[3..], &page(&[("a", 1), ("b", 2)], false));
    let end = SpaceName::new("b").ok();
    assert_eq!(
        harness.outcome(),
        Outcome::Spaces(usages(&[("a", 1), ("b", 2)]), end)
    );
}
