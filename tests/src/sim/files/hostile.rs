//! A client that tries to get a stored anchor for a file that the replicas lack, to use up their
//! room, and to exceed its rights. Each anchor with a certificate that it gets counts as
//! acknowledged, so that the checks demand its file.

use bts_core::expiry::Patch;
use bts_core::file::{
    Anchor, FileReply, FileRequest, Root, StorageCertificate, StorageSignature, Successor,
};
use bts_core::hash::Digest;
use bts_core::ids::ReplicaId;
use bts_core::tuple::{Field, Tuple};

use super::plan::{HOSTILE, Procedure, TOTAL_BYTES};
use super::stage::{Asker, Stage};
use super::writers::{self, Content, Upload};
use crate::kit::rng::Rng;
use crate::sim::cluster::expiring;

/// The time in which replicas delete a file without anchors, in microseconds.
const DELETION_US: u64 = 500_000;

pub(super) async fn attack(stage: &Stage) {
    let mut rng = stage.rng();
    if stage.plan.has_long_files && stage.plan.attacks > 0 {
        abuse_forwarding(stage, &mut rng).await;
    }
    for _ in 0..stage.plan.attacks {
        stage.pause(rng.below(1_500_000)).await;
        let content = Content::draw(&mut rng);
        match rng.below(10) {
            0 => upload_parts(stage, content, &mut rng).await,
            1 => show_too_few_signatures(stage, content).await,
            2 => forge_signatures(stage, content).await,
            3 => reuse_signatures(stage, content).await,
            4 => swap_away_and_back(stage, content, &mut rng).await,
            5 => keep_signatures_for_later(stage, content).await,
            6 => avoid_the_vote(stage, content, &mut rng).await,
            7 | 8 => fill_zone(stage, &mut rng).await,
            _ => exceed_rights(stage).await,
        };
    }
}

/// Sends a file to one replica, and tries to make the replicas forward much more: again and again,
/// under another lease, to itself, to replicas that it has not asked, and after it has left. The
/// world checks what they do.
async fn abuse_forwarding(stage: &Stage, rng: &mut Rng) -> Option<()> {
    stage.mark("attack: forwarding");
    let content = Content::long(rng);
    let mut members = stage.world().honest_members();
    rng.shuffle(&mut members);
    let mut upload = Upload::begin(stage, HOSTILE, content.clone()).await?;
    let sent = rng.one_of([2, 40]);
    upload.send(stage, members[0], sent).await;
    if rng.chance(300) {
        upload = Upload::begin(stage, HOSTILE, content).await?;
        upload.send(stage, members[0], sent + 2).await;
    }
    let asker = stage.connect(stage.key_of(HOSTILE));
    let mut keys = stage.configuration().keys().to_vec();
    keys.push(asker.1);
    for _ in 0..rng.between(1, 20) {
        stage.sleep(rng.below(20_000)).await;
        let any = *rng.pick(&members)?;
        let successor = Successor {
            key: *rng.pick(&keys)?,
            blocks: rng.one_of([0, 0, 1, u64::MAX]),
        };
        let request = FileRequest::Put {
            anchor: upload.version.0.at(0),
            root: upload.content.root,
            block: None,
            predecessor: rng.pick(&keys).copied(),
            successor: Some(successor),
        };
        stage
            .ask(asker, rng.one_of([members[0], any]), request)
            .await;
    }
    pose_as_predecessor(stage, asker, &upload, members[0]).await;
    stage.world().close_for_files(asker.0);
    Some(())
}

/// The reply would tell a client about the upload of another one.
async fn pose_as_predecessor(stage: &Stage, asker: Asker, upload: &Upload, to: ReplicaId) {
    let request = FileRequest::Forward {
        anchor: upload.version.0.at(0),
        root: upload.content.root,
        block: (0, upload.content.blocks[0].clone()),
    };
    if let Some(FileReply::Has(_)) = stage.ask(asker, to, request).await {
        stage.violate(format!("{to} lets a client forward a block"));
    }
}

/// Leaves a lease whose file each replica has to another extent.
async fn upload_parts(stage: &Stage, content: Content, rng: &mut Rng) -> Option<()> {
    stage.mark("attack: partial uploads");
    let upload = Upload::begin(stage, HOSTILE, content).await?;
    let members = stage.world().honest_members();
    for id in members {
        upload.send(stage, id, rng.index(4)).await;
    }
    Some(())
}

async fn show_too_few_signatures(stage: &Stage, content: Content) -> Option<()> {
    stage.mark("attack: too few signatures");
    let mut upload = Upload::begin(stage, HOSTILE, content).await?;
    let configuration = stage.configuration();
    let count = configuration.size().quorum() - 1;
    let certificate = upload.collect(stage, &configuration, count).await;
    let is_attached = !certificate.0.is_empty() && upload.attach(stage, &certificate).await;
    is_attached.then(|| stage.violate("too few signatures count as a certificate".into()))
}

async fn forge_signatures(stage: &Stage, content: Content) -> Option<()> {
    stage.mark("attack: forged signatures");
    let mut upload = Upload::begin(stage, HOSTILE, content).await?;
    let certificate = forged(stage);
    upload.attach(stage, &certificate).await.then_some(())
}

/// Shows the signatures for one entry in another one, after the replicas have deleted the file.
async fn reuse_signatures(stage: &Stage, content: Content) -> Option<()> {
    stage.mark("attack: signatures for another entry");
    let first = Upload::begin(stage, HOSTILE, content.clone()).await?;
    let certificate = certify(stage, &first).await?;
    writers::remove(stage, HOSTILE, &first.version.0).await;
    stage.sleep(DELETION_US).await;
    let mut second = Upload::begin(stage, HOSTILE, content).await?;
    second.attach(stage, &certificate).await.then_some(())
}

/// Lets the entry name something else until the replicas have deleted the file, and then shows the
/// signatures.
async fn swap_away_and_back(stage: &Stage, content: Content, rng: &mut Rng) -> Option<()> {
    stage.mark("attack: a file that returns to its entry");
    let mut upload = Upload::begin(stage, HOSTILE, content).await?;
    let certificate = certify(stage, &upload).await?;
    let other = if rng.chance(500) {
        Anchor::provisional(Content::draw(rng).root)
    } else {
        Tuple(vec!["nothing".into()])
    };
    upload.swap(stage, other).await.then_some(())?;
    stage.sleep(DELETION_US).await;
    upload.attach(stage, &certificate).await.then_some(())
}

/// Shows the signatures after the operator may have erased the disks of all that have signed.
async fn keep_signatures_for_later(stage: &Stage, content: Content) -> Option<()> {
    stage.mark("attack: old signatures");
    let mut upload = Upload::begin(stage, HOSTILE, content).await?;
    let certificate = certify(stage, &upload).await?;
    stage.pause(60_000_000).await;
    upload.attach(stage, &certificate).await.then_some(())
}

/// Writes a certificate where no replica checks it: in version 0, or in a patch.
async fn avoid_the_vote(stage: &Stage, content: Content, rng: &mut Rng) -> Option<()> {
    stage.mark("attack: a certificate without a vote");
    let stored = Anchor::tuple(content.root, &forged(stage));
    let mut new = stored.clone().into();
    // The checks of a restored world cannot judge an expiry whose TTL began in the previous one.
    if rng.chance(500) && !stage.plan.procedures.contains(&Procedure::Restore) {
        new = expiring(Anchor::provisional(content.root), 100, 0);
        let position = Anchor::FIELDS - 1;
        new.attributes.as_mut()?.patch = Some(Box::new(Patch {
            fields: vec![(position as u8, Field::Bytes(vec![1]))],
            expiry: None,
            rank: None,
        }));
    }
    let written = Upload::begin_with(stage, HOSTILE, content, new).await;
    written.map(drop)
}

/// Asks for all the room, in ever smaller parts.
async fn fill_zone(stage: &Stage, rng: &mut Rng) -> Option<()> {
    stage.mark("attack: a full zone");
    for length in [TOTAL_BYTES / 4 * 3, TOTAL_BYTES / 4] {
        let root = Root {
            hash: Digest(rng.bytes()),
            // With its links, the file needs just this many bytes.
            length: length / 2049 * 2048 - 32,
        };
        let content = Content {
            root,
            blocks: Vec::new(),
            is_secret: false,
        };
        let upload = Upload::begin(stage, HOSTILE, content).await?;
        let members = stage.world().honest_members();
        for id in members {
            upload.send(stage, id, 0).await;
        }
    }
    stage.pause(10_000_000).await;
    None
}

/// Tries to pin files, to read secret ones, and to get signatures for those of others.
async fn exceed_rights(stage: &Stage) -> Option<()> {
    stage.mark("attack: no right");
    let mut requests = vec![FileRequest::Pin(u64::MAX)];
    let own = stage.key_of(HOSTILE);
    for (entry, kept) in &stage.ledger().kept {
        if kept.file.author == own {
            continue;
        }
        requests.push(FileRequest::Put {
            anchor: entry.clone(),
            root: kept.file.root,
            block: None,
            predecessor: None,
            successor: None,
        });
        requests.extend(
            kept.is_secret
                .then(|| FileRequest::Get(kept.file.clone(), 0)),
        );
    }
    let members = stage.world().honest_members();
    for (id, request) in members
        .iter()
        .flat_map(|id| requests.iter().map(|request| (*id, request)))
    {
        let reply = stage.ask(stage.connect(own), id, request.clone()).await;
        if !matches!(
            reply,
            None | Some(FileReply::Refused(_) | FileReply::Lacks(_))
        ) {
            stage.violate(format!(
                "{id} obeys a client without the right: {request:?}"
            ));
        }
    }
    None
}

/// Collects the signatures of a quorum, unless the zone is full.
async fn certify(stage: &Stage, upload: &Upload) -> Option<StorageCertificate> {
    let configuration = stage.configuration();
    let quorum = configuration.size().quorum();
    let certificate = upload.collect(stage, &configuration, quorum).await;
    (certificate.0.len() == quorum).then_some(certificate)
}

fn forged(stage: &Stage) -> StorageCertificate {
    let places = stage.configuration().replicas();
    StorageCertificate(
        places
            .map(|place| (place, StorageSignature([7; 64])))
            .collect(),
    )
}
