//! What a resumed job keeps and refuses, and which files a job releases.
#![cfg(target_os = "linux")]

use crate::shell_tasks::step;
use crate::site::Site;

const FILE_QUOTA: &str = "[limits]\nfile_bytes_per_client = 4000000";

#[test]
fn shell_job_needs_resume_and_names_its_differences() {
    let site = Site::start();
    let script = r#"write() { printf '#!/bin/sh\necho $1 >> %s/ran; [ $1 != %s ] && echo %s\n' $PWD $1 $2 > tool; chmod +x tool; }
        job() { seq 3 | code bts tasks map q --job j --attempts 1 --file model "$@" 2> log | xargs; }; said() { cut -d : -f 3 log; }
        write 3 old; echo a > model; job -- ./tool {}; job -- ./tool {}; cat log
        job --resume -- ./tool {} x; said; job --resume --file tool --return-optional {}.out -- ./tool {}; said
        touch model; job --resume -- ./tool {}
        write 0 new; echo b > model; job --resume -- ./tool {}; said; job --keep-done -- ./tool {}
        job --resume --keep-done -- ./tool {}; job --resume -- ./tool {}; sort ran | xargs
        for gone in --force --prune --dry-run '--depends model'; do job --resume $gone -- ./tool {}; done | uniq"#;
    let printed = r#"old old code 1
code 2
bts: job j already exists: continue it with --resume, or remove it with `bts tasks rm q --job j`
code 2
 the command changed since 2 of its inputs succeeded
code 2
 the file "tool", the names of the returned files changed since 2 of its inputs succeeded
old old code 1
code 2
 the program, the file "model" changed since 2 of its inputs succeeded
code 2
old old new code 0
code 2
1 2 3 3 3
code 2
"#;
    step(&site, script, printed);
}

#[test]
fn shell_job_adopts_no_directory_that_it_has_sent_or_never_asked_for() {
    let site = Site::start();
    let script = r#"job() { echo a | code bts tasks map q --job j --resume --keep-done "$@" 2> log | xargs; }; mkdir data; echo precious > data/a
        job --file data --results r --return data -- true; job --return data -- true; bts tasks rm q --job j > out
        job --return data -- sh -c 'mkdir data; echo junk > data/x'; job --return-optional data -- true; cat data/*"#;
    step(&site, script, "code 0\ncode 0\ncode 1\ncode 1\nprecious\n");
}

#[test]
fn shell_resume_repeats_an_input_whose_outputs_are_gone() {
    let site = Site::with_processes(1, "", "");
    let script = r#"job() { seq 2 | bts tasks map q --job j --resume --return {}.out -- sh -c "echo \$0 | tee \$0.out >> $PWD/ran" {} 2> log; wc -l < ran; }
        job; eventually '! ls ../replica-0.data/files | grep "^[0-9a-f]\{64\}"'
        job; rm 2.out; code bts tasks wait q --job j 2> log; job; grep -c 'is lost' log; cat 1.out 2.out; bts tasks wait q --job j 2> log"#;
    step(&site, script, "2\n2\ncode 1\n3\n1\n1\n2\n");
}

#[test]
fn shell_resume_keeps_a_success_that_it_cannot_replace() {
    let site = Site::with_processes(1, "", "");
    let script = r#"job() { echo a | code bts tasks map q --job j --resume "$@" -- sh -c "mkdir d; echo 1 > d/x; echo 2 > d/y; echo ran >> $PWD/ran" 2> log; }
        job --return d; eventually '! ls ../replica-0.data/files | grep "^[0-9a-f]\{64\}"'
        job --keep-done --return d --return e; mv d/y y; job --return d; mv y d/y; job --return d; cat ran"#;
    step(&site, script, "code 0\ncode 1\ncode 1\ncode 0\nran\n");
}

#[test]
fn shell_resume_considers_the_inputs_of_earlier_runs() {
    let site = Site::start();
    let script = r#"job() { echo $1 | code bts tasks map q --job j --resume --file model --return {/}.out -- sh -c 'echo $0 > $1.out' {} {/} 2> log; }
        echo 1 > model; job a/x; job b/x; grep -c 'would both return' log; cat x.out
        echo 2 > model; job y; grep -c 'the file "model" changed' log; echo 1 > model; job y"#;
    step(&site, script, "code 0\ncode 2\n1\na/x\ncode 2\n1\ncode 0\n");
}

#[test]
fn shell_trial_leaves_the_other_tasks_of_its_job_alone() {
    let site = Site::start();
    let script = r#"seq 5 > in; input=in; start map q --job j -j 0 -- echo {}; eventually 'grep submitted log'; kill $w; wait $w || :
        job() { printf "$1" | bts tasks map q --job j --resume -- echo {} 2> log; }
        job '4\n'; grep -c '4 tasks of earlier runs are not among' log; counts q; bts --json tasks ls q --state waiting | grep -c declined || :
        work q -- echo {} > out; bts tasks wait q --job j 2> log > all; head -n 1 all; sort all | xargs
        job '6\n'; bts tasks wait q --job j 2> log > all; head -n 1 all; sort all | xargs"#;
    let printed = "4\n1\nq 0 0 4 0 1 0 0 0\n0\n4\n1 2 3 4 5\n6\n6\n1 2 3 4 5 6\n";
    step(&site, script, printed);
}

#[test]
fn shell_commands_that_a_job_suggests_do_what_it_says() {
    let site = Site::start();
    let script = r#"run="[ \$0 = 1 ] || until [ -e $PWD/go ]; do sleep 0.1; done; echo \$0 >> $PWD/ran; echo \$0"; seq 2 > in
        job() { exec bts --config $PWD/../bob.toml --space 'a lab' tasks map "bob's queue" --job j -j 1 --results '$r' "$@" -- sh -c "$run" {} < in > out 2> log; }
        (job) & w=$!; eventually 'test -s out'; kill $w; wait $w || :; cp log said
        grep -c 'with --resume' said; touch go; : > ran; (job --resume); cat ran
        suggested() { eval "$(grep -o "\`[^\`]* tasks $1 [^\`]*\`" said | tr -d '`')"; }
        rm -r '$r'; suggested wait 2> log; ls '$r' | xargs; suggested rm"#;
    step(&site, script, "2\n2\n1\n2\n1 2\n2 tasks removed\n");
}

#[test]
fn shell_closed_pipe_is_no_success() {
    let site = Site::start();
    let script = r#"run="[ \$0 = 1 ] || sleep 100; touch \$0.out; echo \$0"
        first() { { "$@" 2> log && echo 0 > code || echo $? > code; } | head -n 1; cat code; }
        job() { seq $1 | bts tasks map q --job j$1 --return {}.out -- sh -c "$run" {}; }
        first job 2; grep -c 'closed the pipe' log; first bts tasks wait q --job j2; first job 1
        echo a | push w --id a; work w -- cat > out; echo b | push w --id b; first bts tasks wait w a b"#;
    step(&site, script, "1\n141\n1\n1\n141\n1\n0\na\n141\n");
}

/// The resume lists its inputs in the opposite order, so the first ones wait behind all others.
#[test]
fn shell_job_returns_ten_times_the_quota_although_it_is_killed() {
    let site = Site::with_processes(1, "", FILE_QUOTA);
    let script = r#"run="echo \$0 >> $PWD/ran; yes \$0 | head -c 200000 | tee \$0.a > \$0.b"
        bts --config ../bob.toml tasks work q -j 2 --trust alice --expose-key -- sh -c "$run" {} > out 2> worker.log &
        job() { exec bts tasks map q --job j -j 0 --return {}.a --return {}.b "$@" -- sh -c "$run" {} < in 2> log; }
        seq 100 > in; (job) & w=$!; eventually 'test -e 3.a'; kill -9 $w; eventually 'bts tasks ls 2>&1 | grep "the tasks of alice wait"'
        seq 100 | tac > in; (job --resume); cat *.a *.b | wc -c; wc -l < ran; for n in 1 50 100; do tail -n 2 $n.b | head -n 1; done
        eventually '! ls ../replica-0.data/files | grep "^[0-9a-f]\{64\}"'"#;
    step(&site, script, "40000000\n100\n1\n50\n100\n");
}

#[test]
fn shell_only_a_submitter_that_saves_all_files_releases_them() {
    let site = Site::start();
    let script = r#"charges() { bts rdp --all "(\"task charge\"$(printf ', _%.0s' $(seq 15)))" | wc -l; }
        echo x > in; input=in; start map q --job j --return a --return b; eventually 'grep submitted log'; kill $w; wait $w || :
        echo y | push q --id plain --return a --return b; work q -- sh -c 'echo 1 | tee a > b' > out
        bob tasks wait q --job alice/j --results of-bob 2> log; bob tasks map q --job alice/j --return a --return b < in 2> log; rm a b
        bts tasks wait q --job j --return a 2> log; bts tasks map q --job j --resume --keep-done --return a < in 2> log; charges
        bts tasks wait q plain --results one; bts tasks wait q plain --results two; cat two/plain/files/b
        bts tasks wait q --job j 2> log; charges; cat b
        fails() { code bts tasks map f --attempts 1 --return a "$@" -- sh -c 'echo 2 > a; false' < in 2> log; }
        fails --job unsaved; charges; fails --job saved --results r; charges; cat r/failed/x/files/a"#;
    let printed = "1\n1\n0\n1\ncode 1\n1\ncode 1\n1\n2\n";
    step(&site, script, printed);
}

/// Each attester returns more than its quota, whichever of them answers last.
#[test]
fn shell_checked_job_releases_the_files_of_all_agreeing_attesters() {
    let site = Site::with_processes(1, "", FILE_QUOTA);
    let script = r#"for name in ann bob eve; do
            bts --config ../$name.toml tasks work q -j 1 --trust alice --expose-key -- sh -c 'yes $0 | head -c 500000 > $0.out' {} > out 2> $name.log &
        done
        seq 24 | bts tasks map q --job j --attesters ann,bob,eve --return {}.out 2> log; cat *.out | wc -c"#;
    step(&site, script, "12000000\n");
}

#[test]
fn shell_job_that_fills_the_quota_with_its_output_recommends_files() {
    let site = Site::with_processes(1, "", FILE_QUOTA);
    let script = r#"seq 6 > in; input=in; start map q --job j -j 1 -- head -c 700000 /dev/urandom
        eventually 'grep "name them with --return" log'; kill $w; wait $w || :; bts tasks rm q --job j > out
        for n in 1 2 3 4; do head -c 700000 /dev/urandom > $n; done
        seq 4 | bts tasks map q --job j -j 1 --file {} --return {}.out -- sh -c 'head -c 700000 /dev/urandom > $0.out' {} 2> log; ls ?.out | wc -l"#;
    step(&site, script, "4\n");
}

/// Only one of the two files fits beside the blocker, first for a submitter and then for a worker.
/// The file `c` needs the quota of that one.
#[test]
fn shell_task_that_waits_for_quota_holds_none() {
    let site = Site::with_processes(1, "", FILE_QUOTA);
    let script = r#"make() { head -c $2 /dev/urandom > $1; }; make blocker 1500000; make a 1400000; make b 1400000; make c 2000000
        echo x | push other --id blocker --file blocker; echo x > in; input=in; start map q --file a --file b -- true
        eventually 'grep "waiting for free capacity" log'; echo x | push other --id c --file c; kill -0 $w; bts tasks clear other > out; wait $w
        echo x | push other --id blocker --file blocker; echo x | bob tasks push q --id y --return a --return b --results r > out
        start work q --trust bob --expose-key -- cp $PWD/a $PWD/b .; eventually 'grep "waiting for free capacity" log'
        echo x | push other --id c --file c; bts tasks clear other > out; bob tasks wait q y --results r; cmp r/y/files/b b"#;
    step(&site, script, "");
}

#[test]
fn shell_failing_job_waits_for_no_worker_that_could_not_run_it() {
    let site = Site::start();
    let script = r#"echo x > in; bts --config ../bob.toml tasks map q --job other -- sleep 100 < in 2> other.log &
        start work q -- echo another command; eventually '[ $(counts q | cut -d " " -f 9) = 2 ]'
        seq 8 | code bts -v tasks map q --job j -j 1 --attempts 1 -- false 2> errors; grep -c 'leaves the submitters' errors || :"#;
    step(&site, script, "code 1\n0\n");
}
