//! A client that imitates the records of others. It takes nothing, because the guarantees for ordinary tasks would end then.

use std::sync::Arc;

use bts_client::template::Pattern;
use bts_client::{Field, Template, Tuple};
use tokio::time::sleep;

use super::lab::{CHECKED, Faults, Lab, ORDINARY, Program};

/// The first bytes of the ids that this client invents.
pub(super) const FORGED: &str = "forged";
/// No record of the library has more fields.
pub(super) const FIELDS_MAX: usize = 16;

pub(super) async fn imitate(lab: Arc<Lab>) {
    let program = async |program: Program| {
        let lab = &program.lab;
        while lab.has_faults() {
            sleep(lab.up_to(15)).await;
            let mut all = all_tuples(&program).await;
            lab.rng().shuffle(&mut all);
            let imitations = all.iter().filter_map(|it| imitation(lab, it.clone()));
            for imitation in imitations.take(4).collect::<Vec<_>>() {
                lab.ledger()
                    .trace(|| format!("mallory writes {:.300}", format!("{imitation:?}")));
                lab.ledger().mark("record imitated");
                // Its quota may be full.
                let _ = program.space.raw().out(imitation).await;
            }
        }
    };
    lab.run("mallory", Faults::None, program).await;
}

/// Returns the tuples of the space, or some of them if the cluster does not answer.
async fn all_tuples(program: &Program) -> Vec<Tuple> {
    let mut all = Vec::new();
    for fields in [2, 12] {
        let any = Template::new(vec![Pattern::Any; fields]);
        all.extend(program.space.raw().rd_all(any).await.unwrap_or_default());
    }
    all
}

fn imitation(lab: &Lab, mut tuple: Tuple) -> Option<Tuple> {
    let has = |text: &str| tuple.0.contains(&text.into());
    if has(CHECKED) || has("task owner") {
        return Some(tuple);
    }
    if !has(ORDINARY) || !has("done") {
        return None;
    }
    // A result that claims to be huge.
    tuple.0[4] = format!("{FORGED}-{}", lab.rng().number()).into();
    for field in tuple
        .0
        .iter_mut()
        .filter(|it| matches!(it, Field::Int(size) if i128::from(*size) > 1000))
    {
        *field = (1_u64 << 40).into();
    }
    Some(tuple)
}
