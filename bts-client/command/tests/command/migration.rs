//! Migrates the data that commit 7941c24b has written (`tests/frozen/write-23`).

use bts_client::template::Pattern;
use bts_client::{Field, Template, Tuple};
use bts_cluster::Cluster;

use crate::frozen::{check_contents, unpack};
use crate::site::{Outcome, Site, expect};

const ARCHIVE: &str = "format-23.tar.gz";
const DIRECTORIES: &str = "replica-0=replica-0.data replica-1=replica-1.data replica-2=replica-2.data replica-3=replica-3.data";
const LIST: &str = "find backup.bts replica-?.data -type f -exec cksum {} + | sort";

/// Commands, and all that they print.
const CONTENTS: &[(&str, &str)] = &[
    (
        r#"bob rdp --all --author '("back", _)'"#,
        "(\"back\", 1) without author\n",
    ),
    (
        r#"bob inp --field 1 '("large back", _)' | uniq -c | tr -d ' '"#,
        "20000back\n",
    ),
    (
        r#"bob --space safe --sealed bob inp --author '("pin", int)'"#,
        "(\"pin\", 1234) without author\n",
    ),
    ("bob tasks wait trusted signed", "signed\n"),
    ("bob tasks logs trusted signed", "signed log\n"),
    (
        "seq 2 | bob tasks map squares --job night --resume -j 0 -- expr {} '*' {}",
        "1\n4\n",
    ),
    // Saving the returned file releases it, but not the large result.
    (
        "bob tasks wait counts --job big | tail -n 1 && cat 9000.out",
        "9000\nfile\n",
    ),
    ("bob tasks wait counts --job big | wc -l", "9000\n"),
    (
        "eve tasks work sums --until-empty -- cat >/dev/null && bob tasks wait sums all",
        "all\n",
    ),
];

#[test]
fn migration_carries_a_backup_over() -> Outcome {
    migrate("backup.bts")
}

#[test]
fn migration_carries_data_directories_over() -> Outcome {
    migrate(DIRECTORIES)
}

#[test]
fn old_data_is_refused_with_the_name_of_the_migration() -> Outcome {
    let site = unpack(ARCHIVE)?;
    let advice = "Convert it with `bts cluster migrate`";
    site.expect("timeout 60 bts replica --config replica-0.toml", 1, advice);
    let restore = "bts cluster restore backup.bts --cluster cluster.toml --data-dir new";
    site.expect(restore, 2, advice);
    site.expect("ann cluster migrate backup.bts new.bts", 0, "saved");
    site.expect("ann cluster migrate backup.bts new.bts", 2, "exists");
    site.expect("ann cluster migrate new.bts x.bts", 2, "needs no migration");
    let cut = "head -c 100000 backup.bts >cut.bts; ann cluster migrate cut.bts x.bts";
    site.expect(cut, 2, "not a complete backup");
    site.expect("ls -A | grep -c 'x.bts\\|unfinished'", 1, "0");
    Ok(())
}

/// Format 23 did not sign failures, and ann has written the last version of this task.
#[tokio::test(flavor = "multi_thread")]
async fn migration_signs_no_failure_of_an_untrusted_client() -> Outcome {
    let site = restore("backup.bts")?;
    let mut held = vec![Pattern::Any; 16];
    held[3] = Pattern::Exact("forged".into());
    let fail = |mut task: Tuple| {
        if let Field::Text(record) = &mut task.0[13] {
            *record = record.replace(r#""status":"done""#, r#""status":{"failed":"gave_up"}"#);
        }
        task.0[4] = "failed".into();
        task
    };
    let space = site.client("bob").await.space("default")?;
    space.swap(Template::new(held), fail).await?;
    let migrate = "bob tasks migrate trusted --workers eve";
    site.expect(migrate, 1, "none of the --workers has signed its outcome");
    site.expect(&format!("{migrate} --cancel-untrusted"), 0, "1 migrated");
    site.expect("bob tasks wait trusted forged", 1, "cancelled");
    let again =
        "bob tasks retry trusted forged && eve tasks work trusted --until-empty -- echo new";
    site.expect(again, 0, "1 task finished");
    site.expect("bob tasks wait trusted forged", 0, "new");
    Ok(())
}

fn migrate(source: &str) -> Outcome {
    let site = restore(source)?;
    check_guards(&site);
    renew_tasks(&site);
    for (command, printed) in CONTENTS {
        println!("{command}");
        expect(&site.shell(command), 0, printed);
    }
    check_contents(&site);
    Ok(())
}

fn restore(source: &str) -> Outcome<Site> {
    let mut site = unpack(ARCHIVE)?;
    let before = site.expect(LIST, 0, "");
    let migrate = format!("ann cluster migrate {source} new.bts");
    site.expect(&migrate, 0, "bob must run `bts tasks migrate`");
    assert_eq!(site.expect(LIST, 0, ""), before);
    let restore = "bts cluster restore new.bts --cluster cluster.toml --data-dir replica-0.data";
    site.expect(&format!("rm -r replica-?.data && {restore}"), 0, "restored");
    site.prepare_restore();
    site.threads = Some(Cluster::open_with_faulty(site.path(), 4, 0)?);
    site.until("ann cluster status", 0, "");
    Ok(site)
}

/// Nothing runs twice before the tasks are renewed, and no claim breaks an old seal.
fn check_guards(site: &Site) {
    for early in [
        "echo all | bob tasks push sums --id all",
        "echo all | bob tasks push sums --id all --attesters eve",
        "seq 2 | bob tasks map squares --job night --resume -j 0 -- expr {} '*' {}",
        "echo 3 | bob tasks map squares --job night -j 0 -- cat",
        "bob tasks wait counts --job big",
    ] {
        site.expect(early, 2, "run `bts tasks migrate` first");
    }
    site.expect("echo 1 | bob tasks push sums --id new", 0, "new");
    site.expect("bob tasks cancel sums new", 0, "");
    let claim = r#"eve --space safe --timeout 3 claim '("pin", _, _)' -- true"#;
    site.expect(claim, 2, "the tuple is sealed");
    // eve has never used the key, and the copy has a large seal.
    let copy = r#"eve --space safe --raw rdp --field 2 '("pin", _, _)' >seal && seq 30000 >>seal &&
        eve --space safe out --file seal '("copy")' && eve --space safe --timeout 3 claim '("copy", _)' -- true"#;
    site.expect(copy, 2, "the tuple is sealed");
    site.expect(r#"eve --space safe remove '("copy", _)'"#, 0, "");
    let alike = r#"{ head -c 8 /dev/zero; echo the quick brown fox jumps over the lazy dog; } >alike
        eve out --file alike '("alike")' &&
        eve claim '("alike", _)' -- true && eve count '("alike", _)'"#;
    site.expect(alike, 0, "0");
}

fn renew_tasks(site: &Site) {
    // Not even a worker with the submitter's key runs or deletes a held task.
    let work = "bob tasks work jobs --idle-timeout 1 -- false";
    site.expect(work, 0, "0 tasks");
    site.expect("bob tasks migrate", 1, "name them with --workers");
    let again = "bob tasks migrate --workers eve";
    site.expect(again, 1, "waits for a task that ann has not migrated");
    site.expect("ann tasks migrate", 0, "40 migrated, 0 left");
    // ann has answered this task, although bob trusted only eve.
    let forged = "task forged of queue \"trusted\": none of the --workers has signed its outcome";
    assert!(site.expect(again, 1, forged).contains("1 migrated, 1 left"));
    site.expect("bob tasks wait trusted forged", 2, "");
    site.expect("ann tasks cancel jobs bob/blocked", 4, "permission denied");
    site.expect("eve tasks migrate", 0, "0 migrated, 0 left");
}
