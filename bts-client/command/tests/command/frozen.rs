//! Reads the data that release 0.1.0 has written (`tests/frozen/write`). If these tests fail, a
//! change has broken the promises of docs/compatibility.md. Never write an archive again.

use std::fs;
use std::path::Path;

use bts_client::{Client, Config};
use bts_cluster::{Cluster, durable};
use bts_core::codec::DATA_VERSION;

use crate::site::{Outcome, Site, expect};

const ARCHIVE: &str = "0.1.0.tar.gz";

/// Commands, and all that they print.
const CONTENTS: &[(&str, &str)] = &[
    (
        r#"bob rdp '("types", _, _, _, _, _)'"#,
        "(\"types\", -7, 18446744073709551615, 0.5, true, x\"00ff\")\n",
    ),
    (r#"bob count '("twin")'"#, "2\n"),
    (r#"bob count '("taken", _)'"#, "0\n"),
    (r#"bob count '("offer")'"#, "1\n"),
    (
        r#"bob rdp --all --author '("stock", _)'"#,
        "(\"stock\", 2) by eve\n",
    ),
    (
        r#"bob rdp --field 1 '("large", _)' | uniq -c | tr -d ' '"#,
        "25000large\n",
    ),
    ("bob key ls", "builds\nonce\nplain\n"),
    ("bob key get plain --author", "\"new\" by bob\n"),
    ("bob key once once second", "first\n"),
    ("bob counter add builds", "42\n"),
    (
        "bob log read events --author",
        "0 \"zero\" by bob\n1 \"one\" by eve\n",
    ),
    ("bob log append events two", "2\n"),
    (
        "bob lock run deploy -- sh -c '[ $BTS_FENCING_TOKEN -gt 1 ]'",
        "",
    ),
    (
        "ann --space pay --sealed bob dump",
        "(\"salary\", \"carol\", 5200)\n(\"salary\", \"dave\", 4100)\n",
    ),
    (
        r#"ann --space pay --sealed bob rdp '("salary", "carol", int)'"#,
        "(\"salary\", \"carol\", 5200)\n",
    ),
    (
        "bob tasks wait jobs done --return in.out && cat in.out && rm in.out",
        "result of done\n3\n2\n1\n",
    ),
    ("bob tasks logs jobs done", "log of done\n"),
    (
        "seq 2 | bob tasks map squares --job night --resume",
        "1\n4\n",
    ),
    (
        "bob tasks wait numbers checked --return in.out --receipt again.json && cmp again.json receipt.json && cat in.out",
        "91: 7 13\n3\n2\n1\n",
    ),
];

#[tokio::test(flavor = "multi_thread")]
async fn frozen_data_directories_have_their_contents() -> Outcome {
    let mut site = unpack(ARCHIVE)?;
    let remembering = Client::start(Config::load(site.file("ann.toml"))?)?;
    assert_eq!(remembering.cluster().configuration().generation().number, 2);
    drop(remembering);
    for index in 0..4 {
        let check = format!("bts replica check replica-{index}.data --config replica-{index}.toml");
        site.expect(&check, 0, "intact");
    }
    check_cluster(&mut site)
}

#[test]
fn frozen_backup_has_its_contents() -> Outcome {
    let mut site = unpack(ARCHIVE)?;
    let restore = "bts cluster restore backup.bts --cluster cluster.toml --data-dir replica-0.data";
    site.expect(&format!("rm -r replica-?.data && {restore}"), 0, "restored");
    site.prepare_restore();
    check_cluster(&mut site)
}

#[test]
fn frozen_receipt_is_valid() -> Outcome {
    let site = unpack(ARCHIVE)?;
    let files = r#"seq 3 > in; tac in > in.out; echo '91: 7 13' > output; grep -E '^"(ann|eve)"' cluster.toml > attesters"#;
    let verify = "bts receipt verify receipt.json --attesters attesters --queue numbers --task 91 --output output --file in --return in.out";
    site.expect(&format!("{files}; {verify}"), 0, "2 of 2 attesters vouch");
    Ok(())
}

#[test]
fn data_of_an_unknown_version_is_refused_and_untouched() -> Outcome {
    let site = unpack(ARCHIVE)?;
    let later = DATA_VERSION + 1;
    let named = format!("data version {later}, but this program reads version {DATA_VERSION}");
    let refuses = |command: &str, code, text: &str| {
        let list = "find . -type f -exec cksum {} + | sort";
        let before = site.expect(list, 0, "");
        site.expect(command, code, text);
        assert_eq!(site.expect(list, 0, ""), before, "{command}");
    };
    for (edit, text) in [
        (format!("echo {later} > version"), named.as_str()),
        (
            "echo new > version".into(),
            "no number in its file `version`",
        ),
        ("rm version".into(), "data without a file `version`"),
    ] {
        site.expect(&format!("cd replica-0.data && {edit}"), 0, "");
        refuses("timeout 60 bts replica --config replica-0.toml", 1, text);
        refuses("bts replica check replica-0.data", 1, text);
    }
    let edit = format!(
        "{{ echo BTS backup {later}; tail -n +2 backup.bts; }} > later.bts; echo {later}:00 > evidence"
    );
    site.expect(&edit, 0, "");
    refuses(
        "bts cluster restore later.bts --cluster cluster.toml --data-dir new",
        2,
        &named,
    );
    refuses(
        "bts cluster evidence check evidence --cluster cluster.toml",
        1,
        &named,
    );
    Ok(())
}

/// Unpacks an archive, and moves its replicas to free ports.
pub(crate) fn unpack(archive: &str) -> Outcome<Site> {
    let archives = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/frozen");
    let site = Site::unpack(&archives.join(archive));
    let free = durable(4, &[], &[])?.addresses;
    for (index, address) in free.iter().enumerate() {
        for name in ["cluster.toml".into(), format!("replica-{index}.toml")] {
            let text = fs::read_to_string(site.file(&name))?;
            let moved = text.replace(
                &format!("\"127.0.0.1:747{index}\""),
                &format!("\"{address}\""),
            );
            fs::write(site.file(&name), moved)?;
        }
    }
    Ok(site)
}

fn check_cluster(site: &mut Site) -> Outcome {
    site.threads = Some(Cluster::open_with_faulty(site.path(), 4, 0)?);
    site.until("ann cluster status", 0, "");
    check_contents(site);
    Ok(())
}

/// Checks the data that all archives have, and works on with it.
pub(crate) fn check_contents(site: &Site) {
    for (command, printed) in CONTENTS {
        println!("{command}");
        expect(&site.shell(command), 0, printed);
    }
    let show = |id| format!("bob tasks show jobs {id} | tr -s ' '");
    for state in [
        "done",
        "failed",
        "cancelled",
        "running",
        "waiting",
        "scheduled",
        "blocked",
    ] {
        site.expect(&show(state), 0, &format!("\nstate {state}\n"));
    }
    site.expect(&show("expired"), 0, "\nlost 1 time");
    // A full change verifies and merges the old records.
    site.expect(
        "ann cluster change --add $(cat dan.code) --remove eve --dry-run",
        0,
        "client dan",
    );
    site.expect("ann cluster repair replica-0", 0, "done");
    // This worker verifies the old signatures of the tasks.
    site.expect(
        "bob tasks cancel jobs running scheduled && bob tasks retry jobs running failed cancelled",
        0,
        "",
    );
    let work = "eve tasks work jobs --trust bob --expose-key --until-empty -- sh -c '[ ! -e in ] || cat in; echo $0' {}";
    site.expect(work, 0, "");
    let ids = "running blocked failed cancelled expired waiting";
    let results = "running\nblocked\nfailed\ncancelled\nexpired\n1\n2\n3\nwaiting\n";
    expect(
        &site.shell(&format!("bob tasks wait jobs {ids}")),
        0,
        results,
    );
}
