//! Arbitrary values and bytes pass through the library and the command unchanged, and keep their
//! true authors.

use std::fmt::Debug;
use std::io::{Seek, Write};
use std::time::Duration;

use crate::site::{Outcome, Site, expect, stderr};
use bts_client::seal::Protection;
use bts_client::template::Pattern;
use bts_client::text::json::field_value;
use bts_client::text::{parse_tuple, show_tuple};
use bts_client::{Client, Event, Field, Mode, Query, Space, Template, Tuple, template};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;
use serde_json::Value;

/// The parts share one cluster, and send their values in batches, because starting processes takes
/// most of the time.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_arrives_unchanged() -> Outcome {
    let site = Site::start();
    let client = site.client("alice").await;
    tuples_survive_dump_and_load(&site, &client).await?;
    tasks_and_results_keep_their_bytes(&site, &client).await?;
    single_values_keep_their_bytes(&site, &client).await
}

async fn tuples_survive_dump_and_load(site: &Site, client: &Client) -> Outcome {
    let mut tuples = sample(vec(vec(any_field(), 3).prop_map(Tuple), 60));
    tuples.sort();
    client.space("first")?.out_all(&tuples).await?;
    let json = run(site, "--space first --json dump (_,_,_)", b"");
    run(site, "--space second load -", &json);
    let lines = run(site, "--space second dump (_,_,_)", b"");
    assert_eq!(str::from_utf8(&lines)?.lines().count(), tuples.len());
    run(site, "--space third load -", &lines);
    let all = Template::new(vec![Pattern::Any; 3]);
    let mut back = client.space("third")?.rd_all(all).await?;
    back.sort();
    assert_eq!(back, tuples);
    Ok(())
}

async fn tasks_and_results_keep_their_bytes(site: &Site, client: &Client) -> Outcome {
    let mut sent = sample(vec(any_bytes(), 24));
    let mut lines = sent.split_off(12);
    sent.extend([b"\xff\r\n".into(), b"text\n".into(), Vec::new()]);
    lines.extend([b"\xff\r".into(), b"text\r".into()]);
    for line in &mut lines {
        line.retain(|byte| *byte != 0);
    }
    lines.retain(|line| !line.is_empty());
    let queue = client.space("default")?.tasks::<Vec<u8>, Vec<u8>>("q");
    queue.push_all(sent.clone()).await?;
    run(site, "tasks push q --null", &lines.join(&0));
    run(site, "tasks work q --until-empty -- cat", b"");
    let mapped = run(site, "tasks map m --null -- cat", &lines.join(&0));
    assert_eq!(mapped, lines.concat());

    let mut back = Vec::new();
    for line in str::from_utf8(&run(site, "tasks results q", b""))?.lines() {
        let line: Value = serde_json::from_str(line)?;
        let bytes =
            |name| parse_tuple(&format!("[{}]", line[name])).map(|tuple| bytes_of(&tuple.0[0]));
        back.push((bytes("task")?, bytes("result")?));
    }
    let (mut results, mut read) = (queue.results(), Vec::new());
    while let Some(finished) = results.next().await.transpose()? {
        read.push((finished.task, finished.result?));
    }
    let all = sent.into_iter().chain(lines);
    let mut expected: Vec<_> = all.map(|bytes| (bytes.clone(), bytes)).collect();
    back.sort();
    read.sort();
    expected.sort();
    assert_eq!((&back, &read), (&expected, &expected));
    Ok(())
}

async fn single_values_keep_their_bytes(site: &Site, client: &Client) -> Outcome {
    let space = client.space("default")?;
    let mut values = sample(vec(any_field(), 4));
    values.extend([
        "v6 by bob\n\t\u{1b}[2J\r\n".into(),
        Field::Bytes(b"\xff\n".into()),
    ]);
    for (index, value) in values.iter().enumerate() {
        let shown = show_tuple(&Tuple(vec![value.clone()]));
        let shown = &shown[1..shown.len() - 1];
        let set = site.bts(&["key", "set", "--", "k", shown]);
        expect(&set, 0, "");
        assert_eq!(space.key("k").get().await?.value.as_ref(), Some(value));
        let signed = run(site, "key get --author k", b"");
        assert_eq!(str::from_utf8(&signed)?, format!("{shown} by alice\n"));
        space.log("l").append(value).await?;
        if matches!(value, Field::Text(_) | Field::Bytes(_)) {
            let bytes = bytes_of(value);
            assert_eq!(run(site, "key get k", b""), [&bytes[..], b"\n"].concat());
            space.out((index, value)).await?;
            assert_eq!(run(site, &format!("in --field 1 ({index},_)"), b""), bytes);
        }
    }
    let log = String::from_utf8(run(site, "--json log read l", b""))?;
    let value_in = |line| serde_json::from_str::<Value>(line).map(|json| json["value"].clone());
    let logged: Vec<_> = log.lines().map(value_in).collect::<Result<_, _>>()?;
    assert!(
        logged.into_iter().eq(values.iter().map(field_value)),
        "{log}"
    );

    space.with_ttl(Duration::MAX).out(("lasting",)).await?;
    assert_eq!(
        run(site, "--timeout 1e19 rd (string)", b""),
        b"(\"lasting\")\n"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_that_a_client_passes_on_has_no_author() -> Outcome {
    let site = Site::start();
    let (alice, bob) = (site.client("alice").await, site.client("bob").await);
    let (of_alice, of_bob) = (alice.space("plain")?, bob.space("plain")?);
    put_back_twice(&of_alice, &of_bob, 1).await?;
    put_back_twice(&of_alice, &of_bob, 100_000).await?;
    let members = [bob.public_key()];
    let key = of_alice
        .raw()
        .create_sealing_key(&[Protection::Open], &members)
        .await?;
    let shared = of_bob.load_sealing_key(alice.public_key()).await?;
    put_back_twice(&of_alice.sealed(&key), &of_bob.sealed(&shared), 1).await?;
    Ok(())
}

async fn put_back_twice<M: Mode>(writer: &Space<M>, taker: &Space<M>, size: usize) -> Outcome {
    let query = || template!["order", ?Vec<u8>].with_author();
    let mut events = writer.watch(query()).await?;
    let mut next_author = async || match events.next().await {
        Some(Ok(Event::Written(written))) => written.author,
        other => panic!("{other:?}"),
    };
    writer.out(("order", vec![7u8; size])).await?;
    assert!(next_author().await.is_some());
    for _ in 0..2 {
        taker
            .take_and_consume(query(), true, |_| Err::<(), ()>(()))
            .await?;
        assert_eq!(next_author().await, None);
        assert_eq!(writer.rd_all(query()).await?[0].author, None);
    }
    let taken = taker.take(query()).await?;
    assert_eq!((taken.author, taken.value.1), (None, vec![7; size]));
    Ok(())
}

/// Returns a random value, and prints it for the report of a failed test.
fn sample<S: Strategy<Value: Debug>>(strategy: S) -> S::Value {
    let tree = strategy.new_tree(&mut TestRunner::default());
    let value = tree.expect("the strategies reject nothing").current();
    println!("{value:?}");
    value
}

fn any_field() -> impl Strategy<Value = Field> {
    let floats = vec![-0.0, 1e19, 5e-324, f64::NAN, f64::NEG_INFINITY];
    prop_oneof![
        any::<i64>().prop_map(Field::from),
        any::<u64>().prop_map(Field::from),
        any::<u64>().prop_map(|bits| f64::from_bits(bits).into()),
        select(floats).prop_map(Field::from),
        any::<bool>().prop_map(Field::Bool),
        vec(any::<char>(), 0..12).prop_map(|chars| Field::Text(chars.into_iter().collect())),
        any_bytes().prop_map(Field::Bytes),
    ]
}

/// Bytes that often are UTF-8, and often begin or end with white space.
fn any_bytes() -> impl Strategy<Value = Vec<u8>> {
    vec(
        prop_oneof![1 => any::<u8>(), 4 => select(&b"\n\r\t \0a\\\""[..])],
        0..8,
    )
}

fn bytes_of(field: &Field) -> Vec<u8> {
    match field {
        Field::Text(text) => text.as_str().into(),
        Field::Bytes(bytes) => bytes.clone(),
        other => panic!("{other:?} has no bytes"),
    }
}

/// Runs `bts` with this standard input, and returns its standard output.
fn run(site: &Site, arguments: &str, input: &[u8]) -> Vec<u8> {
    let mut file = tempfile::tempfile().expect("disk space");
    file.write_all(input)
        .and_then(|()| file.rewind())
        .expect("disk space");
    let mut command = site.command(&arguments.split(' ').collect::<Vec<_>>());
    let output = command.stdin(file).output().expect("the command was built");
    assert!(output.status.success(), "{arguments}: {}", stderr(&output));
    output.stdout
}
