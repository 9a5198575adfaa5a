//! A backup and a restore beside replicas that invent, forge and hide entries. `bts-client/command/tests/backup` has the details.

use bts_client::backup::{RestoreOptions, restore, save};
use bts_client::{SIZE_LIMIT, template};
use bts_tests::faulty::Behavior;

use crate::large::{Outcome, random, with_faulty_replica};

#[tokio::test]
async fn backup_has_exactly_the_data_beside_a_forging_replica() -> Outcome {
    let directory = tempfile::tempdir()?;
    let (path, large) = (directory.path().join("backup"), random(100_000));
    let (old, [writer, maker, _]) = with_faulty_replica(Behavior::Liar).await;
    let space = writer.space("jobs")?;
    space.out_all((0..50).map(|it| ("job", it))).await?;
    space.take(template!["job", 49]).await?;
    space.out(("file", 1, &large)).await?;
    space.counter("builds").add(5).await?;
    space.counter("builds").add(2).await?;
    let saved = save(&maker, &path, &[], SIZE_LIMIT).await?;
    assert_eq!((saved.tuples, saved.keys), (50, 1), "{saved:?}");
    drop(old);

    let (_new, [reader, restorer, _]) = with_faulty_replica(Behavior::Inventor).await;
    let restored = restore(&restorer, &path, &RestoreOptions::default()).await?;
    assert!(restored.problems.is_empty(), "{restored:?}");
    let space = reader.space("jobs")?;
    let mut jobs = space.rd_all(template!["job", ?u64]).await?;
    jobs.sort();
    assert!(jobs.into_iter().map(|(_, number)| number).eq(0..49));
    assert!(space.rd(template!["file", 1, ?Vec<u8>]).await?.2 == large);
    assert_eq!(space.counter("builds").get().await?, 7);
    Ok(())
}
