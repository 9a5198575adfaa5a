//! Checked tasks and `bts receipt verify` from the shell.

use bts_client::tasks::{Check, Push};

use crate::site::{Outcome, Site};

#[test]
fn checked_task_is_outvoted_shown_and_verified_without_a_cluster() {
    let site = Site::with_processes(1, "", "");
    let push = "echo 91 | alice tasks push q --id a --attesters ann,bob,eve";
    site.expect(
        &format!("{push} --agree 1"),
        2,
        "a majority of the 3 attesters must agree",
    );
    site.expect(&format!("{push},nobody"), 2, "no client named \"nobody\"");
    site.expect(push, 0, "a\n");
    site.expect(
        "eve tasks work q --until-empty -- echo prime",
        0,
        "1 task finished",
    );
    site.expect(
        "ann tasks work q --until-empty --trust alice -- factor",
        0,
        "",
    );
    site.expect(
        "alice tasks show q a | tr -s ' '",
        0,
        "silent bob waits for a worker",
    );
    site.until("alice --timeout $LIMIT tasks wait q a", 3, "did not finish");
    site.expect("bob tasks work q --until-empty -- factor", 0, "");
    site.expect(
        "alice tasks wait q a --receipt a.json 2>&1 > a.txt",
        0,
        "agreed: ann, bob; differed: eve",
    );
    site.expect(r#"alice tasks show q a | tr -s ' ' | grep -x "differed eve $(echo prime | sha256sum | cut -c-64) /dev/stdout""#, 0, "");
    site.expect("alice --json tasks results q", 0, r#""stance":"differed""#);
    site.expect("eve tasks show q alice/a | grep -c ^answered", 0, "3");
    site.expect(
        "alice tasks answers q a answers && cat answers/eve/stdout",
        0,
        "prime\n",
    );
    site.expect("eve tasks wait q alice/a", 4, "only its submitter alice");

    site.expect(
        r#"grep -E '^"?(ann|bob|eve)"? =' cluster.toml > attesters.toml"#,
        0,
        "",
    );
    let bare = "bts receipt verify --attesters attesters.toml --output a.txt";
    let verify = |rest: &str| format!("{bare} --queue q {rest}");
    for (queue, code, text) in [
        ("", 2, "--queue"),
        ("--queue other", 1, "queue mismatch"),
        ("--any-queue", 0, "verified"),
    ] {
        site.expect(&format!("{bare} a.json --task 91 {queue}"), code, text);
    }
    site.expect(
        &verify("a.json --task 91"),
        0,
        "2 of 3 attesters vouch for this output: ann, bob",
    );
    site.expect(&verify("a.json --task 92"), 1, "task mismatch");
    site.expect(
        &verify("a.json --task 91 --agree 3"),
        1,
        "only 2 of the attesters",
    );
    site.expect(&verify("a.json --task 91 --agree 1"), 2, "a majority");
    site.expect(&verify("/dev/zero --task 91"), 1, "too long");
    site.expect(&verify("absent --task 91"), 2, "cannot read absent");
}

#[test]
fn checked_options_handle_ordinary_tasks_deadlines_and_map() {
    let site = Site::with_processes(1, "", "");
    let ordinary = "echo 4 | alice tasks push q --id b && bob tasks work q --until-empty --trust alice -- factor";
    site.expect(ordinary, 0, "1 task finished");
    site.expect(
        "alice tasks wait q b --receipt b.json",
        2,
        "only checked tasks were",
    );
    site.expect(
        "echo 6 | alice tasks push q --id c --attesters eve --deadline 0.1",
        0,
        "",
    );
    site.expect(
        "alice tasks wait q c",
        1,
        "is disputed: 1 of 1 must agree; silent: eve",
    );
    site.expect(
        "alice tasks show q c | tr -s ' '",
        0,
        "state failed: disputed",
    );
    site.expect(
        "seq 3 | alice tasks map own --attesters alice -- factor",
        0,
        "1:\n2: 2\n3: 3\n",
    );
    let absent = "alice tasks map own --attesters alice,eve --deadline 1 -- factor";
    site.expect(
        &format!("seq 1 | {absent}"),
        1,
        "disputed: 2 of 2 must agree",
    );
}

#[tokio::test]
async fn verify_tells_a_number_from_its_text() -> Outcome {
    let site = Site::with_processes(1, "", "");
    let alice = site.client("alice").await;
    let queue = alice.space("default")?.tasks::<u8, u8>("q");
    let queue = queue.checked(Check::by([alice.public_key()]))?;
    queue.push_with(7, Push::default().id("a")).await?;
    queue
        .worker()
        .until_empty()
        .run(async |number, _| 2 * number)
        .await?;
    site.expect("alice tasks wait q a --receipt a.json > a.txt", 0, "");
    site.expect(r#"grep -E '^"?alice"? =' cluster.toml > attesters"#, 0, "");
    for (types, code, text) in [
        ("--output-type int", 1, "give --task-type int"),
        ("--task-type int", 1, "output mismatch: the receipt has"),
        ("--task-type bool", 2, "does not match"),
        ("--task-type int --output-type int", 0, "verified"),
    ] {
        let verify =
            "bts receipt verify a.json --queue q --attesters attesters --task 7 --output a.txt";
        site.expect(&format!("{verify} {types}"), code, text);
    }
    Ok(())
}

#[tokio::test]
async fn verify_needs_the_type_of_a_rust_task_only_if_it_matters() -> Outcome {
    let site = Site::with_processes(1, "", "");
    let alice = site.client("alice").await;
    let queue = alice
        .space("default")?
        .tasks::<serde_json::Value, serde_json::Value>("q");
    let queue = queue.checked(Check::by([alice.public_key()]))?;
    tokio::spawn(queue.worker().run(async |input, _| input));
    site.expect(r#"grep -E '^"?alice"? =' cluster.toml > attesters"#, 0, "");
    for (json, kind, code) in [
        (r#""a""#, "string", 0),
        (r#""7""#, "string", 1),
        ("{}", "json", 0),
        ("[7]", "json", 1),
    ] {
        let task = queue.push(json.parse::<serde_json::Value>()?).await?;
        task.wait().await?;
        site.expect(
            &format!(
                "rm -f a.json; alice tasks wait q {} --receipt a.json > a.txt",
                task.id()
            ),
            0,
            "",
        );
        let verify = format!(
            "bts receipt verify a.json --queue q --attesters attesters --task {json} --output a.txt"
        );
        site.expect(&verify, code, "");
        site.expect(&format!("{verify} --task-type {kind}"), 0, "verified");
    }
    Ok(())
}
