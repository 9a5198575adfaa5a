//! What operators see, and how spaces isolate their users. Each test runs replicas as processes,
//! with the clients `alice`, `bob` and `eve`, and the operator `ann`.

mod checked;
mod misbehaved;
mod pauses;
mod signed;

use std::assert_matches;
use std::fs;
use std::time::{Duration, SystemTime};

use bts_certs::PrivateKey;
use bts_certs::deployment::settings_path;
use bts_client::{Access, Client, Config, template};
use futures_util::future::{join_all, try_join_all};

use crate::authority::{Authority, DAY};
use crate::site::{Outcome, Site};

const SMALL_QUOTA: &str = "[limits]\nstored_bytes_per_client = 1048576";

/// The worker's results and tuples fill its quota in `public`, where eve pushes the tasks.
#[test]
fn operations_full_quota_stays_in_its_space_is_reported_and_can_be_freed() {
    let site = Site::with_processes(1, "[policy.spaces.public]\ntake = ['bob']", SMALL_QUOTA);
    site.expect("seq 4 | eve --space public tasks push q", 0, "");
    let work = "bob --space public tasks work q --until-empty -- sh -c 'head -c 55000 /dev/zero'";
    site.expect(work, 0, "");
    for bytes in [60_000, 4_000] {
        let out =
            format!(r#"bob --space public --timeout $LIMIT out "(\"$(printf %0{bytes}d 0)\")""#);
        site.until(&out, 3, "bts cluster spaces");
    }
    site.expect(
        r#"bob out '("a")' && bob key set k 1 && bob lock run l -- true"#,
        0,
        "",
    );
    let warning = "client bob uses more than 80 % of its quota in the space public";
    site.expect("ann cluster status", 1, warning);
    site.expect("bob cluster status", 1, "  warning  ");
    site.expect(
        "ann cluster status --ready && eve cluster status",
        0,
        "  ok  ",
    );
    site.expect("ann cluster spaces | grep ^public", 0, "bob 1");
    site.expect("eve cluster spaces | grep -c bob", 1, "0");
    site.expect("bob --space public purge --mine", 0, "");
    site.until("ann cluster status", 0, "  ok  ");
    site.expect(
        r#"bob --space public out '("a")' && bob rdp '("a")'"#,
        0,
        "",
    );
}

#[tokio::test]
async fn operations_writer_can_free_what_it_has_given_to_others() -> Outcome {
    let site = Site::with_processes(1, "", "");
    let (alice, bob) = (site.client("alice").await, site.client("bob").await);
    let (space, only_bob) = (alice.space("s")?, Some(vec![bob.public_key()]));
    let access = Access {
        read: only_bob.clone(),
        take: only_bob,
    };
    space.with_access(access).out(("for bob", 1)).await?;
    space.key("k").set(1).await?;
    space.key("permanent").once(1).await?;
    space
        .with_lease_ttl(Duration::from_secs(5))
        .out(("large", vec![0_u8; 200_000]))
        .await?;
    // The file goes with its version.
    let permanent = Access {
        read: None,
        take: Some(Vec::new()),
    };
    let of_bob = bob.space("s")?.raw().with_access(permanent.clone());
    of_bob
        .swap(template!["large", _], |(_, reference)| ("kept", reference))
        .await?;
    space
        .with_access(permanent)
        .out(("audit", vec![0_u8; 100_000]))
        .await?;
    let lock = space.mutex("m").lock().await?;
    assert_eq!(space.purge_all_own().await?, 3);
    lock.release().await?;
    site.until(
        "alice --space s#files count '(_, _, _, _)' | grep -x 1",
        0,
        "",
    );
    assert_eq!(
        space.rd(template!["audit", ?Vec<u8>]).await?.1.len(),
        100_000
    );
    assert_eq!(space.count(template![_, _]).await?, 2);
    assert_eq!(site.expect("bob --space s key ls", 0, ""), "permanent\n");
    Ok(())
}

/// The files of a task end with its entry, which any client that may take it can keep.
#[test]
fn operations_writer_can_free_the_files_of_tasks_that_others_keep() {
    let site = Site::with_processes(1, "", "");
    let taken = |fields: std::ops::Range<usize>| {
        fields
            .map(|index| format!(", {{\"taken\": {index}}}"))
            .collect::<String>()
    };
    let task = format!(r#"["task"{}]"#, ", null".repeat(15));
    for kept in [
        format!(r#"["task"{}]"#, ", 0".repeat(10)),
        format!(r#"["task", 2{}]"#, taken(2..16)),
        format!(r#"["task run"{}]"#, taken(1..16)),
    ] {
        site.expect("seq 9 > in; echo x | alice tasks push q --file in", 0, "");
        site.expect(&format!("eve --raw swapp '{task}' '{kept}'"), 0, "");
        site.expect("alice purge --mine", 0, "1\n");
        site.expect("alice --space default#files count '(_, _, _, _)'", 0, "0\n");
        site.expect("eve purge --mine --all", 0, "1\n");
    }
}

#[tokio::test]
async fn operations_junk_spaces_hide_no_other_space() -> Outcome {
    let site = Site::with_processes(4, "", "");
    let eve = site.client("eve").await;
    let spaces = (0..1500).map(|number| eve.space(&format!("0{number}")));
    let spaces = spaces.collect::<Result<Vec<_>, _>>()?;
    for some in spaces.chunks(100) {
        try_join_all(some.iter().map(|space| space.out((0,)))).await?;
    }
    site.expect(
        "alice --space orders out '(1)' && alice --space orders key set k 1",
        0,
        "",
    );
    site.until("ann cluster spaces | wc -l", 0, "1502");
    site.until(
        "ann cluster spaces | tail -n 1 | tr -s ' '",
        0,
        "orders 1 1 ",
    );
    Ok(())
}

#[test]
fn operations_lists_of_keys_and_locks() {
    let site = Site::with_processes(1, "", "");
    let script = "alice key set a/1 1 && bob counter add a/2 && alice key set b 1 && alice log append a/3 1 && \
                  alice key set a/4 1 && alice key delete a/4 && alice lock run released -- true";
    site.expect(script, 0, "");
    assert_eq!(site.expect("bob key ls", 0, ""), "a/1\na/2\nb\n");
    site.expect(
        "eve key ls a/2 --json",
        0,
        r#"[{"name":"a/2","version":1,"author":{"name":"bob","#,
    );
    let held = "alice lock run deploy -- bts --config bob.toml lock semaphore gpu 2 -- bts --config eve.toml lock list";
    let expected = "LOCK    KIND       HOLDER\ndeploy  exclusive  alice\ngpu     semaphore  bob\n";
    assert_eq!(site.expect(held, 0, ""), expected);
}

/// R-8.4: each configuration serves for less than the TTL, so a timer that began anew in each would
/// never fire.
#[test]
fn operations_ttl_continues_across_changes() {
    let site = Site::with_processes(1, "", "");
    site.expect("alice out --ttl 3 '(1)'", 0, "");
    site.until(
        "ann cluster repair replica-0 && alice count '(_)' | grep -x 0",
        0,
        "",
    );
}

#[test]
fn operations_only_the_name_the_policy_and_the_client_itself_can_seal_a_space() {
    let site = Site::with_processes(1, "[policy.spaces.vault]\nsealed = true", "");
    site.expect(
        "eve key once bts-sealed 1 && eve --raw seal create --fields open alice",
        0,
        "sealed = true",
    );
    site.expect("alice out '(1)'", 0, "");
    site.expect("alice seal create --fields open", 4, "is not sealed");
    site.expect(
        "alice --space a.sealed seal create --fields open bob",
        0,
        "",
    );
    for search in [
        "rdp",
        "inp",
        "rd",
        "count",
        "wait-none",
        "watch",
        "remove",
        "dump",
        "claims ls",
        "claims retry",
    ] {
        site.expect(
            &format!("bob --space a.sealed {search} '(_)'"),
            4,
            "is sealed",
        );
    }
    // Two founders share the space.
    let purge = "alice --space a.sealed --sealed alice out '(1)' && eve --space a.sealed seal create --fields open >/dev/null 2>&1 &&
        eve --space a.sealed --sealed eve purge '(_)' && bob --space a.sealed --sealed alice count '(_)'";
    site.expect(purge, 0, "0\n1\n");
    site.expect("alice --space pay --raw seal create --fields open bob && bob --space pay --sealed alice out '(1)'", 0, "");
    site.expect("bob --space a.sealed claims ls", 4, "is sealed");
    for search in ["count", "wait-none", "rdp", "rdp --all", "inp"] {
        site.expect(&format!("bob --space pay {search} '(_)'"), 4, "is sealed");
    }
    let writes = [
        "out '(1)'",
        "swapp '(_)' '(1)'",
        "key set k 1",
        "log append l 1",
        "tasks push q",
        "hold '(1)' -- true",
    ];
    for client in [
        "alice --space pay",
        "bob --space pay",
        "eve --space vault",
        "ann --space a.sealed",
    ] {
        for write in writes {
            site.expect(&format!("echo 1 | {client} {write}"), 4, "is sealed");
        }
    }
    site.expect(
        "bob --space pay lock run l -- true && bob --space pay --raw key set k 1",
        0,
        "",
    );
    site.expect(
        "bob --space pay seal forget && bob --space pay out '(1)'",
        0,
        "",
    );
}

/// Neither before the first record nor after the last one can other clients add values that members
/// would have to read.
#[tokio::test]
async fn operations_others_cannot_write_the_logs_of_a_sealing_key() -> Outcome {
    let site = Site::with_processes(1, "", "");
    let (alice, eve) = (site.client("alice").await, site.client("eve").await);
    let key = alice
        .space("pay")?
        .raw()
        .create_sealing_key(&[], &[eve.public_key()])
        .await?;
    key.replace(&[], &[eve.public_key()]).await?;
    let keys = eve.space("pay#keys")?;
    let names = keys.rd_all(template![?String, _, _]).await?;
    let (marker, ..) = names
        .iter()
        .find(|entry| entry.0.ends_with("/sealed"))
        .ok_or("no marker")?
        .clone();
    let unmarked = keys.swapp(template![marker.clone(), _, _], move |_| {
        (marker.clone(), false, false)
    });
    assert_matches!(unmarked.await, Err(bts_client::Error::Malformed(_)));
    let logs = names.iter().filter(|entry| entry.0.contains("space-key/"));
    assert_eq!(
        logs.count(),
        2,
        "each record has its own log, and the next one has a secret name"
    );
    site.expect(
        "alice --space pay --sealed alice seal replace --add bob",
        0,
        "",
    );
    site.expect("bob --space pay --sealed alice seal show", 0, "member bob");
    Ok(())
}

#[test]
fn operations_takes_skip_unreadable_tuples_and_keep_waiting() {
    let site = Site::with_processes(1, "", "");
    let forge = r#"eve --raw out '("job", "bts-large-value:'$n':'$author:$z'")'"#;
    let references = format!(
        "z=$(printf %064d 0); eve=$(grep '^.eve' cluster.toml | cut -d '\"' -f 4); \
         for author in $z $eve; do for n in 1 99999999999; do {forge}; done; done"
    );
    site.expect(&references, 0, "");
    site.expect(r#"alice inp '("job", string)'"#, 1, "Operations skip it");
    site.until(r#"alice --timeout $LIMIT in '("job", string)'"#, 3, "");
    let later = r#"(sleep 1; bob out '("job", "real")') & alice in '("job", string)'"#;
    site.expect(later, 0, r#"("job", "real")"#);
    site.expect(r#"alice purge '("job", string)' 2>/dev/null"#, 0, "3");
}

#[tokio::test]
async fn operations_references_to_one_broken_value_cost_one_download() -> Outcome {
    let site = Site::with_processes(1, "", "");
    let (eve, bob) = (
        site.client("eve").await.space("s")?,
        site.client("bob").await,
    );
    // These bytes are no text.
    eve.out(("large", vec![0xff_u8; 1 << 20])).await?;
    let (_, reference) = eve.raw().rd(template!["large", ?Vec<u8>]).await?;
    let as_text = String::from_utf8(reference)?;
    eve.raw()
        .out_all((0..50).map(|_| ("job", &as_text)))
        .await?;
    assert_eq!(bob.space("s")?.inp(template!["job", _]).await?, None);
    let received = bob.received_bytes();
    assert!(received < 10 << 20, "{received}");
    Ok(())
}

/// The headroom is half of the smallest store.
#[tokio::test]
async fn operations_full_zone_leaves_room_in_a_small_store() -> Outcome {
    let limits = "[limits]\nstore_bytes = 67108864\nstored_bytes_per_client = 67108864";
    let site = Site::with_processes(1, "[policy.spaces.public]", limits);
    let public = site
        .client("eve")
        .await
        .space("public")?
        .with_timeout(Duration::from_secs(3));
    while public.out(("x".repeat(60_000),)).await.is_ok() {}
    site.expect("alice out '(1)'", 0, "");
    Ok(())
}

#[tokio::test]
async fn operations_status_names_a_client_at_its_limit_of_sessions() {
    let site = Site::with_processes(1, "", "[limits]\nsessions_per_client = 5");
    let _clients = join_all([(); 5].map(|()| site.client("bob"))).await;
    site.until(
        "ann cluster status",
        1,
        "client bob uses more than 80 % of the allowed sessions",
    );
    site.until("eve cluster status", 0, "  ok  ");
}

const FREQUENT_DISK_CHECKS: &str = "[timing]\ndisk_check_ms = 2000";

#[test]
fn operations_status_shows_a_disk_that_refuses_writes() {
    let site = Site::with_processes(1, "", FREQUENT_DISK_CHECKS);
    site.expect(
        "cd replica-0.data && rm process.lock && mkdir process.lock",
        0,
        "",
    );
    site.until("ann cluster status --ready", 1, "  disk failing  ");
}

/// Opening a pipe for writing blocks, as a write to a hung disk does.
#[test]
fn operations_status_shows_the_stalled_disk_of_an_idle_replica() {
    let site = Site::with_processes(4, "", FREQUENT_DISK_CHECKS);
    site.expect("mkfifo pipe && mv pipe replica-1.data/process.lock", 0, "");
    site.until("ann cluster status --ready", 1, "  disk stalled  ");
    site.expect("ann cluster status", 1, "replica-1: a write did not finish");
}

#[tokio::test]
async fn operations_certificates_warn_and_are_renewed_without_a_restart() -> Outcome {
    let site = Site::with_processes(1, "", "");
    let authority = Authority::new("lab");
    let renew = |days_ago: u32, seconds: u64| -> Outcome {
        let start = SystemTime::now() - days_ago * DAY;
        let end = SystemTime::now() + Duration::from_secs(seconds);
        for name in ["replica-0", "ann", "alice", "bob"] {
            let key = fs::read_to_string(site.file(&format!("{name}.key")))?;
            let key = PrivateKey::from_pem(&key)?;
            fs::write(site.file("new.crt"), authority.issue_for(&key, start..end))?;
            fs::rename(site.file("new.crt"), site.file(&format!("{name}.crt")))?;
        }
        Ok(())
    };
    renew(365, 9 * 86_400 - 600)?;
    let shown = site.until(
        "ann cluster status",
        1,
        "replica-0: the certificate of replica-0 expires within 9 days",
    );
    assert!(
        shown.contains("\nthe certificate of ann expires"),
        "{shown}"
    );
    site.expect("bob out '(1)'", 0, "the certificate of bob expires");
    site.expect(
        "ann cluster status",
        1,
        "client bob last connected with a certificate, or an intermediate certificate, that expires",
    );
    let policy = format!("[policy]\nauthorities = ['''{}''']\n", authority.pem());
    let next = fs::read_to_string(site.file("cluster.toml"))?.replace("[policy]\n", &policy);
    fs::write(site.file("next.toml"), next)?;
    site.expect(
        "ann cluster change --to next.toml",
        0,
        "+ authority \"CN=lab\"",
    );
    site.expect("eve out '(1)'", 4, "the certificate of eve is self-signed");
    renew(1, 10)?;
    let old = Config::load(settings_path(site.path(), "alice"))?;
    site.until("bob out '(1)'", 4, "expired");
    renew(1, 365 * 86_400)?;
    site.until("bob out '(1)' && ann cluster status", 0, "  ok  ");
    Client::connect(old).await?;
    site.expect("cp bob.crt replica-0.crt", 0, "");
    site.until(
        "ann cluster status",
        1,
        "now contains a certificate for another key",
    );
    Ok(())
}
