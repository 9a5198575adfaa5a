//! An attack with reads: a replica builds an index for each template shape, up to a limit.

use bts_core::message::ReadMode;
use bts_core::template::{Pattern, Template};

use super::attacker::{Attacker, answered, read};
use super::correct_client;

/// Number of fields in the tuples of correct clients. Each is a value, a type or a wildcard in the
/// templates.
const FIELDS: u32 = 4;
const SHAPES: u32 = 3_u32.pow(FIELDS);

/// Reads with templates of 81 shapes in turn. Each index costs memory, and time for each tuple that
/// is written.
pub(super) async fn indices(attacker: &Attacker) {
    let all = attacker.replicas();
    let mut scripted = attacker.session(&all).await;
    // This pattern matches the second and the third field of these tuples, which have the same
    // type.
    let typed = correct_client::jobs().patterns.swap_remove(1);
    for shape in (0..SHAPES).cycle() {
        if shape == SHAPES - 1 {
            attacker.ready();
        }
        let pattern = |field| match shape / 3_u32.pow(field) % 3 {
            0 => Pattern::Any,
            1 => typed.clone(),
            _ => Pattern::Exact(correct_client::STOCK.into()),
        };
        let template = Template::new((0..FIELDS).map(pattern).collect());
        let probe = read(correct_client::SPACE, template, ReadMode::Rdp, all[0]);
        let request = scripted.send_waiting(&all, probe).await;
        answered(&mut scripted, request, all.len()).await;
    }
}
