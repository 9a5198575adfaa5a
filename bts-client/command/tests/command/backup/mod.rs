//! `bts cluster backup` and `bts cluster restore`.

mod disks;
mod files;
mod rescue;
mod rights;
mod tasks;

use std::assert_matches;
use std::fs;
use std::time::{Duration, Instant};

use bts_client::seal::Protection::{Matchable, Open};
use bts_client::{Access, Client, Error, PublicKey, Query, Space, template};
use bts_cluster::{Cluster, append_settings, durable};
use bts_replica::Liar;
use futures_util::TryStreamExt;

use crate::site::{Outcome, PATIENCE, Site};

const HOUR: Duration = Duration::from_secs(3600);

/// Starts a cluster with the operator `ann`, and the clients `bob` and `eve`. One of its four
/// replicas lies.
fn start() -> Site {
    let mut site = Site::create(durable(4, &["ann", "bob", "eve"], &["ann"]));
    // The store must hold the large values of the tests.
    append_settings(site.path(), 4, "[limits]\nstore_bytes = 1073741824").expect("settings");
    start_replicas(&mut site);
    site
}

/// Loses all data, and follows "Restore" in docs/recovering.md.
fn restore(site: &mut Site) {
    site.threads = None;
    for index in 0..4 {
        fs::remove_dir_all(site.file(&format!("replica-{index}.data")))
            .expect("it has stored data");
    }
    let restore = "bts cluster restore all --cluster cluster.toml --data-dir replica-2.data";
    let printed = site.expect(restore, 0, "restored: give cluster.toml");
    assert!(printed.contains("holders may run on for one TTL, up to 10 minutes"));
    assert!(!printed.contains("has no file"), "{printed}");
    site.prepare_restore();
    start_replicas(site);
}

fn start_replicas(site: &mut Site) {
    let started = Cluster::open_with(site.path(), 4, |index, replica| match index {
        0 => Box::new(Liar::to_readers(replica)),
        _ => Box::new(replica),
    });
    site.threads = Some(started.expect("settings"));
}

fn large(seed: u8, size: usize) -> Vec<u8> {
    (0..size).map(|at| (at % 251) as u8 ^ seed).collect()
}

fn only(space: &Space, read: Option<&[&Client]>, take: Option<&[&Client]>) -> Space {
    let keys = |clients: &[&Client]| -> Vec<PublicKey> {
        clients.iter().map(|client| client.public_key()).collect()
    };
    space.with_access(Access {
        read: read.map(keys),
        take: take.map(keys),
    })
}

async fn until(condition: impl AsyncFn() -> Result<bool, Error>) -> Outcome {
    let began = Instant::now();
    while !condition().await? {
        assert!(began.elapsed() < PATIENCE, "it takes too long");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_keeps_every_kind_of_data_and_ends_leases() -> Outcome {
    let mut site = start();
    let (ann, bob) = (site.client("ann").await, site.client("bob").await);
    let space = bob.space("shop")?;
    fill(&space, &ann, &bob).await?;
    fill_sealed(&bob).await?;
    let patient = space.with_lease_ttl(HOUR);
    let held = (
        patient.hold(("alive", 1)).await?,
        patient.mutex("deploy").lock().await?,
        patient.key("leader").hold("bob").await?,
    );
    site.expect("bob cluster backup all", 4, "not an operator key");
    site.expect("ann cluster backup all", 0, "saved all (");
    site.expect("ann cluster backup all", 2, "all already exists");
    site.expect("ann cluster backup --space shop part", 2, "bts dump");
    space.out(("later", 1)).await?;
    let mut version = space.key("plain").set("later").await?;
    let mut token = held.1.token();
    refuses_damaged_files(&site)?;
    let mut configuration = 0;
    for _ in 0..2 {
        restore(&mut site);
        // Otherwise a faulty replica could replay approvals from after the backup.
        let restored = site.client("bob").await.cluster().configuration().number();
        assert!(restored > std::mem::replace(&mut configuration, restored) + 1);
        let space = site.client("bob").await.space("shop")?;
        let (next_version, next_token) = (
            space.key("plain").get::<String>().await?.version,
            space.mutex("deploy").lock().await?.token(),
        );
        assert!(next_version > version && next_token > token);
        compare(&site).await?;
        compare_sealed(&site).await?;
        (version, token) = (space.key("plain").set("later").await?, next_token);
    }
    // The restored state survives a further backup and a full change.
    site.expect(
        "ann cluster backup again && ann cluster repair replica-0",
        0,
        "done",
    );
    site.expect("bob --space shop key get motd", 0, "hello");
    Ok(())
}

fn refuses_damaged_files(site: &Site) -> Outcome {
    #[cfg(unix)]
    {
        use std::os::unix::fs::MetadataExt;
        assert_eq!(site.file("all").metadata()?.mode() & 0o777, 0o600);
    }
    let (mut bytes, cluster) = (
        fs::read(site.file("all"))?,
        fs::read(site.file("cluster.toml"))?,
    );
    assert!(!bytes.escape_ascii().to_string().contains("classified"));
    let restore =
        |file| format!("ann cluster restore {file} --cluster cluster.toml --data-dir new");
    fs::write(site.file("cut"), &bytes[..bytes.len() - 1])?;
    site.expect(&restore("cut"), 2, "not a complete backup");
    site.expect(
        "bts cluster backup --verify cut",
        2,
        "not a complete backup",
    );
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(site.file("flipped"), bytes)?;
    site.expect(&restore("flipped"), 2, "truncated or damaged");
    site.expect(&restore("flipped --dry-run"), 2, "truncated or damaged");
    site.expect(
        "bts cluster backup --verify flipped",
        2,
        "truncated or damaged",
    );
    let over_data = "ann cluster restore all --cluster cluster.toml --data-dir replica-1.data";
    site.expect(over_data, 6, "not empty");
    assert!(!site.file("new").exists() && fs::read(site.file("cluster.toml"))? == cluster);
    Ok(())
}

async fn fill(space: &Space, ann: &Client, bob: &Client) -> Outcome {
    space.out_all([("twin", 0.5, true); 3]).await?;
    space.out(vec![bts_client::Field::from(1); 64]).await?;
    space
        .out((
            "file",
            large(0, 200_000),
            "bts-large-value: only looks like one",
        ))
        .await?;
    only(space, Some(&[ann, bob]), Some(&[bob]))
        .out(("private", 1))
        .await?;
    space.with_ttl(HOUR).out(("offer", 1)).await?;
    space.with_ttl(Duration::MAX).out(("offer", 2)).await?;
    space.key("plain").set("old").await?;
    space.key("plain").set("new").await?;
    space.key("deleted").set(1).await?;
    space.key("deleted").delete().await?;
    space.key("once").once(7).await?;
    space.with_ttl(HOUR).key("motd").set("hello").await?;
    only(space, None, Some(&[bob]))
        .key("guarded")
        .set(1)
        .await?;
    space.counter("builds").add(41).await?;
    let log = space.log("events");
    for value in 0..20 {
        log.append(value).await?;
    }
    Ok(())
}

async fn compare(new: &Site) -> Outcome {
    let (ann, bob, eve) = (
        new.client("ann").await,
        new.client("bob").await,
        new.client("eve").await,
    );
    let space = bob.space("shop")?;
    assert_eq!(space.count(template!["twin", 0.5, true]).await?, 3);
    let file = template!["file", ?Vec<u8>, ?String];
    let file = space.rd(file.with_author()).await?;
    assert!(file.author == Some(bob.public_key()) && file.value.1 == large(0, 200_000));
    assert_eq!(file.value.2, "bts-large-value: only looks like one");
    let private = template!["private", _];
    assert_eq!(eve.space("shop")?.count(&private).await?, 0);
    assert!(ann.space("shop")?.inp(&private).await?.is_none());
    assert!(space.inp(&private).await?.is_some());
    assert_eq!(space.count(template!["offer", _]).await?, 2);
    assert_eq!(space.count(template!["alive", _]).await?, 0);
    for (key, value) in [
        ("plain", Some("new")),
        ("motd", Some("hello")),
        ("deleted", None),
        ("leader", None),
    ] {
        assert_eq!(
            space.key(key).get::<String>().await?.value.as_deref(),
            value
        );
    }
    assert_eq!(space.key("once").once(8).await?, 7);
    let refused = ann.space("shop")?.key("guarded").set(2).await;
    assert_matches!(refused, Err(Error::WriteProtected { .. }));
    space.key("guarded").set(2).await?;
    assert_eq!(space.counter("builds").add(1).await?, 42);
    let log: Vec<(u64, u64)> = space.log("events").read_from(0).try_collect().await?;
    assert_eq!(log, (0..20).map(|index| (index, index)).collect::<Vec<_>>());
    let motd = space.key("motd").get_with_author::<String>().await?.value;
    assert_eq!(motd.and_then(|motd| motd.author), Some(bob.public_key()));
    assert_eq!(space.count(template!["later", _]).await?, 0);
    Ok(())
}

async fn fill_sealed(bob: &Client) -> Outcome {
    let space = bob.space("pay")?;
    let key = space
        .raw()
        .create_sealing_key(&[Open, Matchable], &[])
        .await?;
    space
        .sealed(&key)
        .out(("salary", "carol", "classified"))
        .await?;
    Ok(())
}

async fn compare_sealed(new: &Site) -> Outcome {
    let bob = new.client("bob").await;
    let key = bob.space("pay")?.load_sealing_key(bob.public_key()).await?;
    let sealed = bob.space("pay")?.sealed(&key);
    assert_eq!(
        sealed.rd(template!["salary", "carol", ?String]).await?.2,
        "classified"
    );
    Ok(())
}

/// Each swap moves a tuple on, and then a counter follows it. So at every instant, the two differ
/// by at most one.
#[tokio::test(flavor = "multi_thread")]
async fn backup_is_one_instant_while_clients_work() -> Outcome {
    let mut site = start();
    let space = site.client("bob").await.space("busy")?;
    space.out_all((0..8).map(|ball| ("ball", ball, 0))).await?;
    let play = async |space: Space, ball: u64| -> Result<(), Error> {
        for step in 1_u64.. {
            space
                .swap(template!["ball", ball, _], move |_| ("ball", ball, step))
                .await?;
            space.key(&format!("ball {ball}")).set(step).await?;
        }
        Ok(())
    };
    let players: Vec<_> = (0..8)
        .map(|ball| tokio::spawn(play(space.clone(), ball)))
        .collect();
    tokio::task::block_in_place(|| site.expect("ann --timeout 120 cluster backup all", 0, "saved"));
    for player in players {
        assert!(!player.is_finished(), "{:?}", player.await);
        player.abort();
    }
    restore(&mut site);
    let space = site.client("bob").await.space("busy")?;
    let balls = space.rd_all(template!["ball", ?u64, ?u64]).await?;
    assert_eq!(balls.len(), 8);
    for (_, ball, step) in balls {
        let noted = space.key(&format!("ball {ball}")).get::<u64>().await?.value;
        assert!(
            (0..=1).contains(&(step - noted.unwrap_or(0))),
            "{step} and {noted:?}"
        );
    }
    Ok(())
}
