//! The files and the logs of tasks, in shell scripts.
#![cfg(target_os = "linux")]

use bts_cluster::{Cluster, durable};
use bts_replica::Liar;

use crate::shell_tasks::step;
use crate::site::Site;

/// `worker NAME QUEUE ...` starts a worker of that client for alice, in a directory of its own. Its
/// tasks run below `tmp`.
const WORKER: &str = r#"mkdir tmp; export TMPDIR=$PWD/tmp; site=$(dirname $PWD)
    worker() { who=$1; shift; (cd "$(mktemp -d $site/XXXXXX)"; exec bts --config $site/$who.toml tasks work --trust alice --expose-key "$@") >> worked 2>> log & w=$!; }
    no_directories() { eventually '[ -z "$(find tmp -mindepth 2)" ]'; }
"#;

#[track_caller]
fn with_workers(site: &Site, script: &str, printed: &str) {
    step(site, &format!("{WORKER}{script}"), printed);
}

/// The files are the sources of this project. One replica acknowledges files without storing them,
/// and serves wrong bytes.
#[test]
fn shell_job_converts_many_files_despite_a_liar_and_two_kills() {
    let mut site = Site::create(durable(4, &["alice", "bob", "ann"], &["ann"]));
    let started = Cluster::open_with(site.path(), 4, |index, replica| match index {
        2 => Box::new(Liar::to_readers(replica)),
        _ => Box::new(replica),
    });
    site.threads = Some(started.expect("settings"));
    let script = r#"mkdir here; (cd PROJECT; find bts-*/src tests/src -name '*.rs' | sort | head -COUNT | tar cT -) | tar xC here
        cp -r here local; (cd local; find . -type f | sort > ../inputs); wc -l < inputs
        convert='gzip -n < "$1" > "$1.gz" && sha256sum "$1" > "$1.sum" && wc -l < "$1"'
        (cd local; for it in $(cat ../inputs); do sh -c "$convert" sh $it; done > ../expected)
        map() { cd here; exec bts tasks map scans --job night --resume --file {} --return {}.gz --return {}.sum < ../inputs; }
        worker bob scans -j 2 --claim-ttl 2 -- sh -c "[ \$(wc -l < $PWD/ran) -lt 20 ] || ! grep -qxF $(head -1 inputs) $PWD/ran ||
            { touch $PWD/stuck; sleep 100; }; echo \$1 >> $PWD/ran; $convert" sh {}
        touch ran; (map) > out 2> map.log & submitter=$!
        eventually 'test -e stuck && test -s out'; kill -9 $w $submitter
        worker bob scans -j 4 -- sh -c "$convert" sh {}
        (map) > out 2> map.log; cmp out expected; diff -r here local
        kill $w; wait $w; eventually '[ -z "$(ls tmp)" ]'
        bts tasks rm scans --job night; eventually '[ -z "$(ls $site/replica-?.data/files | grep "^[0-9a-f]\{64\}")" ]'"#;
    let project = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");
    let count = if cfg!(debug_assertions) { "50" } else { "200" };
    with_workers(
        &site,
        &script.replace("COUNT", count).replace("PROJECT", project),
        &format!("{count}\n{count} tasks removed\n"),
    );
}

#[test]
fn shell_files_are_shared_returned_and_compared() {
    let site = Site::start();
    let script = r#"printf '#!/bin/sh\ntr a-z A-Z < "$1" > "$1.up"; : > empty\n' > up; chmod +x up; echo a > 'a b'; : > c
        worker bob up -- sh -c './up "$1"' sh {}
        printf 'a b\nc\nmissing\n/etc/passwd\n../x\n' | code bts tasks map up --file up --file {} --return {}.up 2> errors
        cat 'a b.up' c.up; grep -c 'cannot read missing\|must be a relative path' errors
        echo c | bts tasks map up --job j --file up --file {} --return {}.up 2> errors
        echo changed > c; echo c | code bts tasks map up --job j --resume --file up --file {} --return {}.up 2> errors; grep -c 'the file "c" changed' errors
        echo c | push up --file up --file c --return c.up --return empty
        code bob tasks wait up alice/$(cat ids) --return {}.up 2> errors; grep -c 'another client wrote its input' errors
        bts tasks wait up $(cat ids) --return {}.up; cat c.up; test ! -e empty
        bts tasks wait up $(cat ids) --return empty; cat empty
        echo c | code bts tasks map up --attempts 1 --file up --file c --return other 2>&1 | grep -c 'did not create the file "other"'
        no_directories; echo d | bts tasks map own --return {} -- sh -c 'echo local > $0' {}; cat d"#;
    with_workers(
        &site,
        script,
        "code 1\nA\n3\ncode 2\n1\ncode 2\n1\nCHANGED\n1\nlocal\n",
    );
}

/// The files straddle the blocks of their packs. Each stored file has one anchor.
#[test]
fn shell_small_files_travel_in_packs() {
    let site = Site::with_processes(1, "", "");
    let script = r#"anchors() { bts --space 'default#files' --raw count '(_, _, _, _)'; }
        mkdir src a b; for i in $(seq 40); do seq $i 1000 > src/$i; echo a$i > a/$i; echo b$i > b/$i; done
        : > src/empty; mkdir src/none; chmod +x src/7; touch -d @1000 src/8
        files='--file src --file {} --return {}.out'; run='mkdir $0.out; cp -a src $0 $0.out; [ -z "$FAIL" ]'
        same() { diff -r src $1/src; diff -r $2 $1/$2; }
        printf 'a\nb\n' | push q $files; anchors; work q -- sh -c "$run" {} > out 2> log; anchors
        bts tasks wait q $(cat ids) --return {}.out; same a.out a; same b.out b; test -x a.out/src/7; stat -c %Y b.out/src/8
        bts tasks debug q $(head -1 ids) 2> log; same bts-task-* a
        rm -r a.out; echo a | push c --id c --attesters alice $files; work c -- sh -c "$run" {} > out 2> log
        bts tasks wait c c --return {}.out 2> log; same a.out a
        rmdir src/none; echo b | FAIL=1 code bts tasks map f --attempts 1 --results r $files -- sh -c "$run" {} 2> log; same r/failed/b/files/b.out b"#;
    step(&site, script, "4\n6\n1000\ncode 1\n");
}

#[test]
fn shell_corrected_script_repeats_only_failures() {
    let site = Site::start();
    let script = r#"echo '[ $1 = a ] && echo old' > script; touch a b; worker bob q -- sh script {}
        job() { code bts tasks map q --job j --attempts 1 --file script --file {} "$@" 2> errors; }
        printf 'a\nb\nmissing\n' | job; bts tasks results q 2> errors
        printf 'a\nb\n' | job; grep -c '(task j:[0-9a-f]*) failed' errors
        echo 'echo new' > script; printf 'a\nb\n' | job --resume; grep -c 'the file "script" changed.*--keep-done' errors
        printf 'a\nb\n' | job --resume --keep-done; grep -c '1 done, 1 to run again' errors
        seq 9 | code bts tasks map q --file missing 2> errors; wc -l < errors
        echo a | push q --id x --file script --file a --return a --results r; bts tasks show q x | grep -c '^files\|^returns'
        code bts tasks wait q x 2> errors; grep -c 'to save them, use the option .results.' errors
        echo b | push q --id y --file b; echo > b; echo b | push q --id y --file b 2>&1 | grep -c 'changed after the push'"#;
    with_workers(
        &site,
        script,
        "code 2\nold\ncode 1\n1\ncode 2\n1\nold\nnew\ncode 0\n1\ncode 2\n1\n2\nnew\ncode 1\n1\n1\n",
    );
}

#[test]
fn shell_submitter_learns_which_option_a_worker_lacks() {
    let site = Site::start();
    let script = r#"echo text > in; mkdir home; start_bob() { env -C home bts --config $site/bob.toml tasks work "$@" -- cat in >> worked 2>> log & w=$!; }
        start_bob q; echo a | push q --id a --file in; echo b | push q --id b --file in --attesters bob
        echo c | bts tasks map q --file in > plain 2> plain.log & plain=$!
        echo d | bts tasks map q --job j --file in > job 2> job.log & job=$!
        bts tasks wait q a > a 2> a.log & a=$!; bts tasks wait q b > b 2> b.log & b=$!
        for it in plain job a b; do eventually "grep -e '--trust alice.*--files-from-anybody' $it.log"; done
        kill $w; wait $w; start_bob q --files-from-anybody --expose-key
        eventually '[ $(cat plain job a b | wc -l) = 4 ]'; wait $plain $job $a $b; cat plain job a b"#;
    with_workers(&site, script, "text\ntext\ntext\ntext\n");
}

#[test]
fn shell_symbolic_links_lead_nowhere() {
    let site = Site::start();
    let script = r#"mkdir secrets; echo secret > secrets/key; echo mine > mine
        worker bob links -- sh -c 'eval "$0"' {}
        try() { echo "$1" | bts tasks map links --attempts 1 --return $2 2>&1 | grep -c 'must be a regular file'; test ! -e $2; }
        try "ln -s $PWD/secrets/key out" out; try "rmdir in; ln -s $PWD/secrets in" in/key; try 'mkfifo out' out; try 'mkdir out; mkfifo out/a' out
        echo "d=\$PWD; cd ..; rm -r \$d; ln -s $PWD/secrets \$d" | bts tasks map links --attempts 1 --return key 2>&1 | grep -c 'did not create'
        ln -s mine out; echo 'echo theirs > out; echo more > mine; mkdir -p a/b; chmod 0 a' | bts tasks map links --return out --overwrite
        cat mine out secrets/key; no_directories
        echo 'echo mine' > script; bts --config $site/bob.toml tasks work own --files-from-anybody -- sh script {} > worked 2> log &
        echo x | push own --file script; eventually 'bts tasks show own $(cat ids) | grep "would replace this worker"'"#;
    with_workers(&site, script, "1\n1\n1\n1\n1\nmine\ntheirs\nsecret\n");
}

#[test]
fn shell_receipt_covers_files_and_only_the_submitter_reads_the_log() {
    let site = Site::with_processes(1, "", "");
    let script = r#"echo source > in; for it in alice bob; do worker $it q -- sh -c 'echo private >&2; rev in > out; echo ok'; done
        worker eve q -- sh -c 'echo back door > out; echo ok'; worker bob bad -- sh -c 'echo private >&2; exit 3'
        echo x | push q --id a --attesters alice,bob,eve --file in --return out
        bts tasks wait q a --return out --receipt receipt > result 2> errors; cat out
        eventually 'bts tasks show q a | grep differed | grep eve'
        sed -n 's/^"\?\(alice\|bob\|eve\)"\? = /\1 = /p' $site/cluster.toml > attesters
        verify() { code bts receipt verify receipt --queue q --attesters attesters --task x --output result "$@" 2> errors | tail -1; }
        verify --file in --return out; verify --file in; verify --return out
        echo >> out; verify --file in --return out; rev in > out; echo >> in; verify --file in --return out
        bts tasks logs q a | sort; code bob tasks logs q alice/a 2> errors
        echo x | push bad --id b --attesters bob --attempts 1; code bts tasks wait bad b 2> errors; bts tasks logs bad b
        for fields in 6 16; do eve --raw rdp --all "($(yes _ | head -$fields | paste -sd,))"; done | grep -c 'private\|70726976617465' || :"#;
    let printed = "ecruos\ncode 0\ncode 1\ncode 0\ncode 1\ncode 1\n[alice, attempt 1]\n[bob, attempt 1]\nprivate\nprivate\n\
                   code 4\ncode 1\n[bob, attempt 1]\nprivate\n0\n";
    with_workers(&site, script, printed);
}

#[test]
fn shell_log_is_followed_and_its_cut_is_marked() {
    let site = Site::start();
    let script = r#"echo x | push q --id a --backoff 0; bts tasks logs q a --follow > followed & follower=$!
        start work q -- sh -c 'echo "begins $BTS_TASK_ATTEMPT" >&2; until grep -q "begins $BTS_TASK_ATTEMPT" followed; do sleep 0.1; done
            [ $BTS_TASK_ATTEMPT = 2 ] && seq 100000 >&2'
        wait $follower; head -3 followed; tail -1 followed
        bts tasks logs q a > kept; head -2 kept; grep '^\[\.' kept; tail -1 kept
        bts tasks show q a | grep -c 'earlier lines omitted'
        bts tasks rm q a > removed; eventually '[ $(bts count "(_, _, _, _, _, _)") = 0 ]'"#;
    let printed = "begins 1\n[alice, attempt 2]\nbegins 2\n100000\n\
                   [alice, attempt 2]\nbegins 2\n[... 458752 bytes omitted ...]\n100000\n1\n";
    step(&site, script, printed);
}

#[test]
fn shell_large_field_of_a_sealed_space_is_encrypted_on_disk() {
    let site = Site::with_processes(1, "", "");
    let script = r#"yes classified | head -c 300000 > in; bts --raw seal create --fields open bob > members
        bts --sealed alice out '(1)' --file in; bob --sealed alice rd --field 1 '(1, _)' | cmp - in
        cat ../replica-0.data/files/* > stored; [ $(wc -c < stored) -gt 300000 ]; code grep -q classified stored
        bob --sealed alice in '(1, _)' | wc -c"#;
    step(&site, script, "code 1\n600009\n");
}

#[test]
fn shell_large_field_streams_and_returns_if_printing_fails() {
    let site = Site::start();
    let script = r#"head -c 3000000 /dev/urandom > in; bts out '(1)' --file - < in
        bts --size-limit 1000 rd --field 1 '(1, _)' | cmp - in
        code bts in --field 1 '(1, _)' 2> errors > /dev/full || :; bts in --field 1 '(1, _)' | cmp - in; bts count '(_, _)'
        TERM=xterm script -qec "stty cols 80; bts out '(2)' --file in" /dev/null < /dev/null | grep -q writing"#;
    step(&site, script, "0\n");
}
