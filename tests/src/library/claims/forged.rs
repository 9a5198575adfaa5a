//! A malicious client writes a commit record that lists hidden tuples which it has not staged for this
//! record. An honest client must remove the record, and reveal only the genuine tuple.

use std::time::Duration;

use bts_client::{Error, Tuple, template};
use bts_core::codec;
use bts_core::content::{Attributes, NewTuple};
use bts_core::expiry::Expiry;
use bts_core::ids::VersionId;
use bts_core::state::State;
use tokio::time::timeout;

use super::{PATIENCE, failed};
use crate::library::forger::{Forger, SESSION};
use crate::library::lab::{Lab, Program};
use crate::library::tree::{Checked, ensure};

const GENUINE: &str = "genuine";

pub(super) async fn finish_record(program: Program) {
    let checked = match timeout(PATIENCE, forge_and_finish(&program)).await {
        Ok(checked) => checked.map_err(failed).flatten(),
        Err(_) => Err("a malicious record blocks nobody".into()),
    };
    program.lab.check(checked);
}

async fn forge_and_finish(program: &Program) -> Result<Checked, Error> {
    let (lab, space) = (&*program.lab, program.space.without_timeout());
    // Replicas use their indexes only if a space has enough tuples.
    space.out_all((0..10).map(|n| ("filler", n))).await?;
    let mallory = Forger::start(lab, "mallory").await;
    let record = mallory.out(tuple("job", "").into()).await;
    let claimed = mallory.out(tuple("bait", "claimed").into()).await;
    let claim = space.claim(template!["bait", "claimed"]).await?;
    let mut listed = stage_baits(&mallory, &record.0).await;
    listed.push(claimed.0.next());
    lab.rng().shuffle(&mut listed);
    let (note, is_valid) = draw_note(lab, &listed);
    let forged = NewTuple::from(tuple("job", "")).claimed(1_000);
    mallory.swap(record, forged.committed(note.into())).await;

    let job = template!["job", _];
    if lab.rng().chance(500) {
        space.wait_none(&job).await?;
    } else {
        let claimed = timeout(Duration::from_secs(10), space.claim(&job)).await;
        if claimed.is_ok() {
            return Ok(Err("a commit record is not delivered".into()));
        }
        let impatient = space.with_timeout(Duration::from_secs(1));
        impatient.wait_none(&job).await?;
    }
    let revealed = space.rd_all(template!["bait", ?String]).await?;
    let revealed: Vec<_> = revealed.into_iter().map(|(_, name)| name).collect();
    let claimed = program.space.rdp(template!["bait", "claimed"]).await?;
    if claimed.is_some() {
        return Ok(Err("no read shows a claimed tuple".into()));
    }
    claim.remove().await?;
    lab.ledger().mark("malicious record finished");
    Ok(ensure(revealed == [GENUINE][..is_valid.into()], || {
        format!("a finisher reveals only what was staged for the record: {revealed:?}")
    }))
}

/// Returns a note that lists these versions, or a malformed one, and whether it is valid.
fn draw_note(lab: &Lab, listed: &[VersionId]) -> (Vec<u8>, bool) {
    let mut rng = lab.rng();
    let row = |id: &VersionId| (id.seq(), id.version(), 2);
    let mut rows: Vec<(_, _, usize)> = listed.iter().map(row).collect();
    // These rows repeat a version, or name an impossible number of fields.
    let (seq, version, _) = rows[0];
    rows.extend([2, 0, usize::MAX].map(|arity| (seq, version, arity)));
    let encode = |rows| codec::encode(&(SESSION, rows));
    match rng.below(8) {
        0 => (encode(rows.repeat(40)), false),
        1 => {
            let mut note = encode(rows);
            note.truncate(rng.index(note.len()));
            (note, false)
        }
        _ => (encode(rows), true),
    }
}

/// Stages one genuine tuple for a record, and others that each differ in one respect. Returns
/// the versions to list. No bait has another signer, because replicas refuse it.
async fn stage_baits(forger: &Forger<'_>, record: &VersionId) -> Vec<VersionId> {
    let genuine = forger.out(staged(GENUINE, record)).await;
    let of_other_parent = forger.out(staged("other parent", &genuine.0)).await;
    let first = forger.out(staged("first version", record)).await;
    forger
        .swap(first.clone(), staged("later version", record))
        .await;
    vec![genuine.0, of_other_parent.0, first.0]
}

fn staged(name: &str, parent: &VersionId) -> NewTuple {
    let expiry = Expiry {
        ttl_ms: 60_000,
        written_at_ms: 0,
        parent: Some(Box::new(parent.at(u64::MAX))),
    };
    NewTuple {
        tuple: tuple("bait", name),
        attributes: Some(Attributes {
            expiry: Some(expiry),
            state: State::Staged { ttl_ms: None },
            ..Attributes::default()
        }),
    }
}

fn tuple(kind: &str, name: &str) -> Tuple {
    Tuple(vec![kind.into(), name.into()])
}
