//! Follows "A client has misbehaved" in docs/running.md.

use std::time::Duration;

use bts_client::{Access, template};

use crate::site::{Outcome, Site};

const ANCHORS: &str = "ann --space 'files#files' count '(_, _, _, _)'";

/// Lets eve break the lock `deploy`, the counter `builds`, the key `owner` and the log `events`,
/// which alice has used.
async fn break_keys(site: &Site) -> Outcome {
    let alice =
        "alice lock run deploy -- true && alice counter add builds && alice key set owner alice";
    site.expect(alice, 0, "");
    let eve = "eve key once builds x && eve key once owner eve && eve log append events junk";
    site.expect(eve, 0, "");
    let keys = site.client("eve").await.space("default#keys")?;
    let keys = keys.with_access(permanent());
    keys.swap(template!["lock/deploy", _, _], |_| {
        ("lock/deploy", true, "alice")
    })
    .await?;
    site.until("alice --timeout $LIMIT lock run deploy -- true", 3, "");
    site.expect("alice counter add builds", 2, "must be an integer");
    site.expect("alice key set owner alice", 4, "permanent");
    Ok(())
}

fn permanent() -> Access {
    Access {
        read: None,
        take: Some(Vec::new()),
    }
}

fn expect_working_keys(site: &Site) {
    site.expect("alice lock run deploy -- echo locked", 0, "locked");
    assert_eq!(site.expect("alice counter add builds", 0, ""), "1\n");
    site.expect("alice key set owner bob && bob key get owner", 0, "bob");
}

#[tokio::test]
async fn operations_one_command_excludes_a_client_and_drops_its_data() -> Outcome {
    let site = Site::with_processes(4, "", "");
    break_keys(&site).await?;
    // Eve writes a permanent large value, and makes one of alice's permanent.
    let value = vec![7_u8; 100_000];
    let alice = site.client("alice").await.space("files")?;
    // A file outlives its tuple by the TTL of a lease.
    let alice = alice.with_lease_ttl(Duration::from_secs(4));
    alice
        .out_all([("kept", &value), ("frozen", &value)])
        .await?;
    let eve = site.client("eve").await.space("files")?;
    let eve = eve.with_access(permanent());
    eve.out(("junk", &value)).await?;
    eve.raw().swap(template!["frozen", _], |same| same).await?;

    site.until(
        "ann cluster spaces | grep '^files on disk'",
        0,
        "eve 97.72 KiB",
    );
    let repair = "ann cluster change --remove eve --drop client/eve";
    let shown = site.expect(&format!("{repair} --dry-run"), 0, "- client eve");
    let parts = [
        "drop the data of client eve",
        "KiB in space default",
        "KiB in space files",
    ];
    assert!(parts.iter().all(|part| shown.contains(part)), "{shown}");
    site.expect("eve key get owner", 0, "eve");
    site.until(ANCHORS, 0, "2\n");

    site.expect(repair, 0, "done");
    site.expect("eve key set owner eve", 4, "does not admit");
    expect_working_keys(&site);
    site.until(ANCHORS, 0, "1\n");
    let left = alice.rd_all(template![?String, ?Vec<u8>]).await?;
    assert!(left == [("kept".into(), value)]);
    site.expect("alice log read events", 0, "junk");
    Ok(())
}

#[tokio::test]
async fn operations_drop_single_keys_and_whole_spaces() -> Outcome {
    let site = Site::with_processes(1, "", "");
    break_keys(&site).await?;
    let files = site.client("eve").await.space("files")?;
    let files = files.with_access(permanent());
    files.out(("junk", vec![7_u8; 100_000])).await?;
    site.expect("eve key set kept 17", 0, "");

    let repair = "ann cluster change --drop lock/deploy --drop counter/builds --drop key/owner \
                  --drop log/events --drop space/files";
    let shown = site.expect(&format!("{repair} --dry-run"), 0, "1 tuples and 0 keys");
    assert_eq!(shown.matches("up to 1 values").count(), 4, "{shown}");
    site.expect(repair, 0, "done");
    expect_working_keys(&site);
    assert_eq!(site.expect("alice log read events", 0, ""), "");
    assert_eq!(site.expect(ANCHORS, 0, ""), "0\n");
    site.expect("alice --space files rdp '(_, _)'", 1, "");
    site.expect("alice key get kept", 0, "17");
    Ok(())
}
