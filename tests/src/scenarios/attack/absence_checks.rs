//! Attacks with absence checks: a replica remembers each template that nothing matched, and
//! compares it with every tuple that is written.

use std::time::Duration;

use bts_core::message::{ClientBody, ReadMode};
use bts_core::template::{Pattern, Template};
use bts_core::tuple::{Field, FieldType, Tuple};
use tokio::time::sleep;

use super::attacker::{Attacker, SPACE, answered, read, space_name};
use super::correct_client;
use crate::process::ScriptedClient;

/// Maximum number of absence checks that a replica keeps for one session.
const CHECKS: u64 = 4096;
/// Time after which the attack `absences` begins its absence checks again, in a new session.
const INTERVAL: Duration = Duration::from_secs(1);
const LONG_BYTES: usize = 65_000;
/// Number of fields that are wildcards in some templates. Bit `i` of a template's number says
/// whether field `i` is one.
const OPEN_FIELDS: u64 = 12;

/// Begins absence checks for templates of many shapes, and writes long tuples. A replica must not
/// read the whole tuple for each shape.
pub(super) async fn shapes(attacker: &Attacker) {
    let template = |number: u64| {
        let mut patterns = vec![Pattern::Exact(0_i64.into())];
        patterns.extend((0..OPEN_FIELDS).map(|bit| match number >> bit & 1 {
            0 => Pattern::Typed(FieldType::Bool),
            _ => Pattern::Any,
        }));
        Template::new(patterns)
    };
    let mut scripted = begin_checks(attacker, SPACE, template).await;
    let all = attacker.replicas();
    loop {
        let mut fields: Vec<Field> = vec![vec![7; LONG_BYTES].into()];
        fields.extend((0..OPEN_FIELDS).map(|_| Field::from(1_i64)));
        let entry = scripted.new_entry(&space_name(SPACE), Tuple(fields));
        let out = scripted.send_waiting(&all, ClientBody::Out { entry }).await;
        answered(&mut scripted, out, all.len()).await;
    }
}

/// Begins absence checks for templates of 65 kB. If a replica stored all these templates, one
/// session would use 266 MB.
pub(super) async fn large_absence_checks(attacker: &Attacker) {
    let template = |number: u64| {
        let mut bytes = vec![7; LONG_BYTES];
        bytes[..8].copy_from_slice(&number.to_le_bytes());
        Template::new(vec![Pattern::Exact(bytes.into())])
    };
    let _session = begin_checks(attacker, SPACE, template).await;
    std::future::pending().await
}

/// Begins thousands of absence checks, all of which end when the correct client writes a tuple for
/// its waiting worker.
pub(super) async fn absences(attacker: &Attacker) {
    loop {
        begin_checks(attacker, correct_client::SPACE, |_| {
            correct_client::handed()
        })
        .await;
        sleep(INTERVAL).await;
    }
}

/// Begins an absence check for each of these templates at all replicas.
async fn begin_checks(
    attacker: &Attacker,
    space: &str,
    template: impl Fn(u64) -> Template,
) -> ScriptedClient {
    let all = attacker.replicas();
    let mut scripted = attacker.session(&all).await;
    let mut last = None;
    for number in 0..CHECKS {
        let probe = read(space, template(number), ReadMode::Rdp, all[0]);
        last = Some(scripted.send_waiting(&all, probe).await);
    }
    if let Some(last) = last {
        answered(&mut scripted, last, all.len()).await;
    }
    attacker.ready();
    scripted
}
