//! The files of large values on the disks of the replicas (R-8.13, R-8.14, R-8.15, R-8.16, R-8.18,
//!

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use bts_client::admin::Operator;
use bts_client::backup::{self, IfLost};
use bts_client::{Client, Error, ReplicaId, Space, template};
use bts_core::file::{
    Anchor, BLOCK_BYTES, FileRef, FileRefusal, FileReply, FileRequest, Links, MissingReason, Root,
    Successor,
};
use bts_core::ids::{DiskId, SpaceName};
use bts_core::reconfiguration::Preparation;
use bts_link::FileLink;
use bts_tests::faulty::Behavior;
use bts_tests::process::{Cluster, Deployment, until};
use tokio::sync::watch;

use crate::NODE;
use crate::large::{Outcome, random};

const LIAR: u16 = 1;

fn deployment() -> Deployment {
    Deployment::with_operators(4, 1, 3, 1).durable()
}

/// Returns a space whose files go four seconds after their writer or their tuple.
fn space_of(client: &Client) -> Space {
    let space = client.space("files").expect("a name");
    space.with_lease_ttl(Duration::from_secs(4))
}

/// Returns the files and parts of files on the disk of a replica.
fn on_disk(cluster: &Cluster, replica: u16) -> Vec<PathBuf> {
    let data = cluster.deployment().data_of(ReplicaId(replica));
    let all = fs::read_dir(data.join("files"))
        .into_iter()
        .flatten()
        .flatten();
    all.map(|entry| entry.path()).collect()
}

async fn whole_file(cluster: &Cluster, replica: u16) -> PathBuf {
    let whole = async || {
        on_disk(cluster, replica)
            .into_iter()
            .find(|path| path.extension().is_none())
    };
    until("the replica holds the file", whole).await
}

async fn until_empty(cluster: &Cluster) {
    let is_empty = async || {
        (0..4)
            .all(|replica| on_disk(cluster, replica).is_empty())
            .then_some(())
    };
    until("no replica has a file", is_empty).await;
}

fn link(cluster: &Cluster, client: usize, to: u16) -> FileLink {
    let replicas = cluster.deployment().cluster();
    let replica = replicas.replica(ReplicaId(to)).expect("a replica");
    FileLink::open(&cluster.deployment().client(client), replicas, replica)
}

async fn ask(link: &FileLink, request: FileRequest) -> FileReply {
    link.request(request).await.expect("a reply")
}

async fn read(cluster: &Cluster) -> Result<Vec<u8>, Error> {
    let space = cluster.space(2, "files").await;
    let found = space.read_stream(template!["scan", _], 1, false).await?;
    let mut found = found.expect("the tuple is there");
    let mut value = Vec::new();
    while let Some(bytes) = found.next().await? {
        value.extend(bytes);
    }
    Ok(value)
}

#[tokio::test]
async fn file_survives_a_liar_a_crash_of_all_and_damage() -> Outcome {
    let mut cluster = Cluster::start(NODE, deployment(), &[(LIAR, Behavior::Liar)]).await;
    let value = random(1_000_000);
    // Only the replicas 0 and 2 need to store the file, because the liar's acknowledgement counts.
    space_of(&cluster.client(1).await)
        .out(("scan", &value))
        .await?;
    cluster.kill(&[0, 1, 2, 3]);
    (0..4).for_each(|replica| cluster.restart(replica));
    assert!(read(&cluster).await? == value);

    let stored = fs::read(whole_file(&cluster, 3).await)?;
    let missing = whole_file(&cluster, 0).await;
    fs::remove_file(&missing)?;
    let damaged = whole_file(&cluster, 2).await;
    let mut bytes = stored.clone();
    bytes[500_000] ^= 1;
    fs::write(&damaged, bytes)?;
    // A replica reads all its files soon after its start.
    cluster.restart(2);
    for path in [missing, damaged] {
        let is_repaired = async || (fs::read(&path).ok()? == stored).then_some(());
        until("the replica repairs its file", is_repaired).await;
    }

    let taken = space_of(&cluster.client(2).await);
    assert!(taken.take(template!["scan", ?Vec<u8>]).await?.1 == value);
    until_empty(&cluster).await;
    Ok(())
}

#[tokio::test]
async fn file_survives_the_replacement_of_one_replica_after_another() -> Outcome {
    let mut cluster = Cluster::start(NODE, deployment(), &[]).await;
    let value = random(3_000_000);
    let client = cluster.client(1).await;
    client.space("files")?.out(("scan", &value)).await?;
    let mut operator = Operator::connect(&cluster.deployment().config(0)).await?;
    for old in 0..4 {
        let mut change = operator.cluster().unchanged();
        change.replicas[usize::from(old)] = cluster.add_replica(4 + old);
        operator.approve(change).await?;
        operator.wait_for_files(|_| {}).await?;
        assert_eq!(on_disk(&cluster, 4 + old).len(), 1);
        cluster.kill(&[old]);
        client.space("files")?.count(template![_]).await?;
    }
    let found = client
        .space("files")?
        .rd(template!["scan", ?Vec<u8>])
        .await?;
    assert!(found.1 == value);
    Ok(())
}

#[tokio::test]
async fn files_survive_the_repair_of_one_disk_after_another() -> Outcome {
    const FILES: usize = 8;
    let mut cluster = Cluster::start(NODE, deployment(), &[]).await;
    let values: Vec<_> = (0..FILES).map(|_| random(1_000_000)).collect();
    let space = cluster.space(1, "files").await;
    space
        .out_all(values.iter().map(|value| ("scan", value)))
        .await?;
    let mut operator = Operator::connect(&cluster.deployment().config(0)).await?;
    for replica in 0..4 {
        cluster.kill(&[replica]);
        let purpose = Preparation::Repair(DiskId(replica.into()));
        cluster.deployment().erase(ReplicaId(replica), purpose);
        cluster.restart(replica);
        cluster.wait_for_log(replica, "its disk is empty").await;
        operator.repair(&[&format!("replica-{replica}")]).await?;
        operator.wait_for_files(|_| {}).await?;
        let whole = on_disk(&cluster, replica).into_iter();
        assert_eq!(
            whole.filter(|path| path.extension().is_none()).count(),
            FILES
        );
    }
    let found = space.rd_all(template!["scan", ?Vec<u8>]).await?;
    assert!(found.len() == FILES && found.iter().all(|(_, value)| values.contains(value)));
    Ok(())
}

#[tokio::test]
async fn file_goes_although_a_backup_always_runs() -> Outcome {
    let cluster = Cluster::start(NODE, deployment(), &[]).await;
    let mut operator = Operator::connect(&cluster.deployment().config(0)).await?;
    let links = [0, 1, 2, 3].map(|replica| link(&cluster, 0, replica));
    let pin = async |generation| {
        for link in &links {
            let pinned = async || {
                (ask(link, FileRequest::Pin(generation)).await == FileReply::Done).then_some(())
            };
            until("the replica pins its files", pinned).await;
        }
    };
    let space = space_of(&cluster.client(1).await);
    space.out(("scan", random(100_000))).await?;
    pin(0).await;
    backup::save(
        &mut operator,
        &cluster.deployment().path().join("all"),
        IfLost::Fail,
    )
    .await?;
    // The next backup has asked for its pins, but has not begun.
    pin(1).await;
    space.take(template!["scan", _]).await?;
    until_empty(&cluster).await;
    Ok(())
}

#[tokio::test]
async fn partial_uploads_burden_only_their_author() -> Outcome {
    let limits = "file_bytes = 4000000";
    let mut cluster = Cluster::start(NODE, deployment().with_limits(limits), &[]).await;
    let value = random(200_000);
    cluster
        .space(1, "files")
        .await
        .out(("scan", &value))
        .await?;
    let anchors = cluster.space(2, "files#files").await.raw();
    for replica in 0..4 {
        let bytes = random(1_900_000);
        let links = Links::of(&bytes);
        let put = FileRequest::Put {
            anchor: anchors.out(Anchor::provisional(links.root())).await?.0,
            root: links.root(),
            block: Some((0, links.block(0, bytes[..BLOCK_BYTES].into()))),
            predecessor: None,
            successor: None,
        };
        let link = link(&cluster, 2, replica);
        let is_taken = async || (ask(&link, put.clone()).await == FileReply::Has(1)).then_some(());
        until("the replica takes the first block", is_taken).await;
    }
    let mut operator = Operator::connect(&cluster.deployment().config(0)).await?;
    let mut change = operator.cluster().unchanged();
    change.replicas[3] = cluster.add_replica(4);
    operator.approve(change).await?;
    operator.wait_for_files(|_| {}).await?;
    assert_eq!(
        on_disk(&cluster, 4).len(),
        1,
        "only the stored file is copied"
    );
    backup::save(
        &mut operator,
        &cluster.deployment().path().join("all"),
        IfLost::Fail,
    )
    .await?;
    // The author can free its files, although it has no room left.
    anchors.take_up_to(4, template![_, _, 1_900_000, _]).await?;
    let is_freed = async || {
        (0..3)
            .all(|replica| on_disk(&cluster, replica).len() == 1)
            .then_some(())
    };
    until("the parts are deleted", is_freed).await;
    Ok(())
}

#[tokio::test]
async fn file_of_an_interrupted_writer_resumes_or_goes() -> Outcome {
    let mut cluster = Cluster::start(NODE, deployment(), &[]).await;
    // Progress is that of a quorum. With four replicas, a slow one could be in the first quorum of
    // the second writer.
    cluster.kill(&[3]);
    let path = cluster.deployment().path().join("scan");
    fs::write(&path, random(30_000_000))?;
    // Returns the progress that the writer has seen. It is interrupted at this many bytes.
    let write = async |ttl, stops_at: u64| {
        let client = cluster.client(1).await;
        let (sender, mut progress) = watch::channel(Vec::new());
        let space = client.space("files").expect("a name").with_lease_ttl(ttl);
        let space =
            space.with_progress(move |bytes, _| sender.send_modify(|seen| seen.push(bytes)));
        let path = path.clone();
        let writing = tokio::spawn(async move { space.out_file(("scan",), path).await });
        let seen = progress
            .wait_for(|seen| seen.last() >= Some(&stops_at))
            .await;
        let seen = seen.expect("the writer makes progress").clone();
        writing.abort();
        assert!(writing.await.is_err());
        client.close().await;
        seen
    };
    let ttl = Duration::from_secs(25);
    let first = write(ttl, 10_000_000).await;
    // The replicas would by now have deleted a part without an anchor.
    tokio::time::sleep(Duration::from_secs(3)).await;
    let second = write(Duration::from_secs(4), 1).await;
    assert!(second.first() >= first.last(), "{first:?} {second:?}");
    cluster.restart(3);
    until_empty(&cluster).await;
    let space = cluster.space(2, "files").await;
    assert_eq!(space.count(template!["scan", _]).await?, 0);
    Ok(())
}

#[tokio::test]
async fn file_quota_gives_a_clear_error_and_stops_no_tuples() -> Outcome {
    let limits = "file_bytes = 1500000\nfile_bytes_per_client = 1000000";
    let cluster = Cluster::start(NODE, deployment().with_limits(limits), &[]).await;
    let clients = [cluster.client(1).await, cluster.client(2).await];
    let [one, other] = clients.each_ref().map(space_of);
    let refusal = async |space: &Space, bytes| {
        let impatient = space.with_timeout(Duration::from_secs(3));
        loop {
            match impatient.out(("scan", random(bytes))).await {
                Err(Error::Timeout { .. }) => {}
                other => return other.expect_err("there is no room").to_string(),
            }
        }
    };
    assert!(
        refusal(&one, 1_100_000)
            .await
            .contains("`file_bytes_per_client`")
    );
    one.out(("scan", random(900_000))).await?;
    assert!(
        refusal(&one, 200_000)
            .await
            .contains("exceed its file quota of 1000000 bytes")
    );
    let usage = async || {
        clients[0]
            .file_usage()
            .await
            .ok()
            .filter(|usage| usage.clients.values().sum::<u64>() > 900_000)
    };
    assert_eq!(until("the file counts", usage).await.quota_bytes, 1_000_000);
    // The last replica may still be fetching the file.
    for replica in 0..4 {
        whole_file(&cluster, replica).await;
    }
    assert!(
        refusal(&other, 900_000)
            .await
            .contains("no free disk space")
    );
    one.out(("small", 1)).await?;
    // The write waits until the file of the taken tuple has gone.
    other.take(template!["scan", _]).await?;
    one.out(("scan", random(900_000))).await?;
    Ok(())
}

#[tokio::test]
async fn file_is_closed_to_a_client_that_knows_its_hash() -> Outcome {
    let cluster = Cluster::start(NODE, deployment(), &[]).await;
    let writer = cluster.client(1).await;
    let only_writer = bts_client::Access {
        read: Some(vec![writer.public_key()]),
        take: None,
    };
    let space = space_of(&writer).with_access(only_writer);
    space.out(("scan", random(100_000))).await?;
    whole_file(&cluster, 0).await;
    let anchors = writer.space("files#files")?;
    let (_, hash, length, _) = anchors.rd(template!["file", ?Vec<u8>, ?u64, _]).await?;
    let hash = bts_core::hash::Digest(hash[..].try_into()?);
    let file = FileRef {
        space: SpaceName::new("files#files")?,
        author: writer.public_key(),
        root: Root { hash, length },
    };
    let ask = async |client, request| ask(&link(&cluster, client, 0), request).await;
    let get = FileRequest::Get(file, 0);
    // Replica 0 may receive the anchor after the write has ended.
    let served = async || matches!(ask(1, get.clone()).await, FileReply::Block(_)).then_some(());
    until("the replica serves the file to its writer", served).await;
    assert_eq!(ask(2, get).await, FileReply::Lacks(MissingReason::Absent));
    let refused = FileReply::Refused(FileRefusal::Forbidden);
    assert_eq!(ask(2, FileRequest::Pin(0)).await, refused);
    Ok(())
}

#[tokio::test]
async fn r821_replicas_sign_for_a_file_that_only_the_first_has_got_from_its_writer() -> Outcome {
    let cluster = Cluster::start(NODE, deployment(), &[]).await;
    let bytes = random(3_000_000);
    let hashes = Links::of(&bytes);
    let anchors = cluster.space(2, "files#files").await.raw();
    let anchor = anchors.out(Anchor::provisional(hashes.root())).await?.0;
    let links = [0, 1, 2, 3].map(|replica| link(&cluster, 2, replica));
    let put = |place: usize, block| {
        let successor = links.get(place + 1).map(|next| Successor {
            key: next.replica(),
            blocks: 0,
        });
        let request = FileRequest::Put {
            anchor: anchor.clone(),
            root: hashes.root(),
            block,
            predecessor: links[..place].last().map(FileLink::replica),
            successor,
        };
        ask(&links[place], request)
    };
    for place in 0..4 {
        let is_ready = async || (put(place, None).await == FileReply::Has(0)).then_some(());
        until("the replica knows the lease", is_ready).await;
    }
    for (index, block) in (0..).zip(bytes.chunks(BLOCK_BYTES)) {
        put(0, Some((index, hashes.block(index, block.into())))).await;
    }
    for place in 0..4 {
        let has_signed =
            async || matches!(put(place, None).await, FileReply::Stored(_)).then_some(());
        until("the replica signs", has_signed).await;
    }
    Ok(())
}
