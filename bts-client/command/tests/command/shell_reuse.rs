//! What a job reuses, what it removes, and what it says about both.
#![cfg(target_os = "linux")]

use crate::shell_tasks::step;
use crate::site::Site;

const FILE_QUOTA: &str = "[limits]\nfile_bytes_per_client = 4000000";

#[test]
fn shell_job_compares_declared_files_and_says_what_it_cannot_notice() {
    let site = Site::start();
    let script = r#"mkdir -p tools/deep; echo old | tee scan > tools/deep/settings
        job() { echo $PWD/scan | code bts tasks map q --job j "$@" -- cat {} tools/deep/settings 2> log | xargs; }
        said() { grep -c "$1" log || :; }
        job; said 'inputs name 1 file.*add --depends {}'; said environment; job; said 'cannot notice.*environment'
        declared() { job --depends {} --depends tools "$@"; }
        declared; said 'add --depends'; echo new > scan; declared; touch scan; declared; said '1 done'
        echo new > tools/deep/settings; declared; rm scan; declared; said 'cannot compare.*--keep-done'; declared --keep-done"#;
    let printed = [
        "old old code 0\n1\n0\nold old code 0\n1\n",
        "old old code 0\n0\nnew old code 0\nnew old code 0\n1\n",
        "new new code 0\ncode 2\n1\nnew new code 0\n",
    ];
    step(&site, script, &printed.concat());
}

#[test]
fn shell_job_reuses_no_result_whose_declared_file_has_changed_and_changed_back() {
    let site = Site::start();
    let script = r#"run='cat model; [ ! -e once ] || { rm once; cp model kept; echo new > model; cat model; cp -p kept model; }'; echo old > model
        job() { echo a | code bts tasks map q --job j --depends model "$@" -- sh -c "$run" 2> log | xargs; }
        touch once; job; grep -c 'was touched during this run' log; bts tasks wait q --job j 2>&1 | grep -c 'may have changed during 1 task'
        job --keep-done; job; bts tasks rm q --job j > out
        echo a > in; input=in; start map q --job j --depends model -j 0 -- sh -c "$run"; eventually 'grep submitted log'; kill $w; wait $w || :
        echo new > model; work q -- sh -c "$run" > out; echo old > model; job; touch model; job -n"#;
    let printed =
        "code 1\n1\n1\nold new code 0\nold code 0\nold code 0\njob j has 1 input: 1 done code 0\n";
    step(&site, script, printed);
}

#[test]
fn shell_job_reuses_no_result_of_a_directory_that_was_swapped_and_swapped_back() {
    let site = Site::start();
    let script = r#"mkdir live next; echo old > live/model; echo new > next/model
        run='swap() { [ ! -e once ] || { mv live x; mv next live; mv x next; }; }; swap; cat live/model; swap; rm -f once; touch live/$$'
        job() { echo a | code bts tasks map q --job j --depends live/model -- sh -c "$run" 2> log | xargs; }
        touch once; job; job; touch once; job"#;
    step(&site, script, "code 1\nold code 0\nold code 0\n");
}

#[test]
fn shell_job_keeps_no_result_whose_program_has_changed_and_changed_back() {
    let site = Site::start();
    let script = r#"printf '#!/bin/sh\nexec sh steps\nold\n' > tool; chmod +x tool; cp tool kept
        echo '[ ! -e once ] || echo new >> tool; tail -n 1 tool; [ ! -e once ] || { rm once; cp kept tool; }' > steps
        job() { echo $1 | code bts tasks map q --job $1 -- ./tool 2> log | xargs; }
        touch once; job undone; echo 'sleep 0.05; touch tool' > steps; job endless"#;
    step(&site, script, "old code 0\ncode 1\n");
}

#[test]
fn shell_job_recognizes_its_outputs_after_their_directory_has_moved() {
    let site = Site::start();
    let script = r#"job() { name=$1; shift; echo a | code bts tasks map q --job $name --file {} --return out "$@" -- sh -c 'mkdir out; cp a out' 2> log; }
        both() { job named; job directories --results r; }; move() { cd ..; mv $1 $2; cd $2; }
        mkdir p1; cd p1; echo 1 > a; both; move p1 p2; echo 2 > a; both; cat out/a r/a/files/out/a
        move p2 p3; echo mine > out/a; echo 3 > a; job named --overwrite; cat out/a"#;
    step(
        &site,
        script,
        &("code 0\n".repeat(4) + "2\n2\ncode 1\nmine\n"),
    );
}

#[test]
fn shell_job_adopts_no_directory_that_it_has_sent_or_never_asked_for() {
    let site = Site::start();
    let script = r#"job() { echo a | code bts tasks map q --job j "$@" 2> log | xargs; }; mkdir data; echo precious > data/a
        job --file data --results r --return data -- true; job --keep-done --return data -- true
        job --return data -- sh -c 'mkdir data; echo junk > data/x'; job --return-optional data -- true; cat data/*"#;
    step(&site, script, "code 0\ncode 0\ncode 1\ncode 1\nprecious\n");
}

#[test]
fn shell_worker_notices_another_program_with_the_same_length_and_time() {
    let site = Site::start();
    let script = r#"for version in v1 v2; do printf '#!/bin/sh\necho %s\n' $version > $version; chmod +x $version; touch -d @1 $version; done
        ln -s v1 tool; sleep 2.1; start work q -j 1 -- ./tool
        job() { echo a | timeout 60 bts tasks map q --job j -j 0 -- ./tool 2> errors; }; job; ln -sf v2 tool; job"#;
    step(&site, script, "v1\nv2\n");
}

#[test]
fn shell_job_repeats_a_result_that_is_neither_here_nor_stored() {
    let site = Site::with_processes(1, "", "");
    let script = r#"job() { seq 2 | bts tasks map q --job j --return {}.out -- sh -c "echo \$0 | tee \$0.out >> $PWD/ran" {} 2> log; wc -l < ran; }
        job; for task in 1 2; do bts inp "(\"task charge\"$(printf ', _%.0s' $(seq 15)))" > taken; done
        eventually '! ls ../replica-0.data/files | grep "^[0-9a-f]\{64\}"'
        job; rm 2.out; code bts tasks wait q --job j 2> log; job; grep -c 'is lost' log; cat 1.out 2.out; bts tasks wait q --job j 2> log"#;
    step(&site, script, "2\n2\ncode 1\n3\n1\n1\n2\n");
}

#[test]
fn shell_trial_leaves_the_other_tasks_of_its_job_alone() {
    let site = Site::start();
    let script = r#"seq 5 > in; input=in; start map q --job j -j 0 -- echo {}; eventually 'grep submitted log'; kill $w; wait $w || :
        job() { lines=$1; shift; printf "$lines" | bts tasks map q --job j "$@" 2> log; }
        job '4\n' -- echo {}; grep -c '4 further inputs' log; counts q; bts --json tasks ls q --state waiting | grep -c declined || :
        work q -- echo {} > out; bts tasks wait q --job j 2> log | xargs
        job '4\n' -- echo new {}; code bts tasks wait q --job j 2> log; grep -c '4 further inputs.*--prune' log
        job '4\n6\n' -n --prune -- echo other {}; counts q; job '4\n' --prune -- echo new {}; bts tasks wait q --job j 2> log"#;
    let printed = "4\n1\nq 0 0 4 0 1 0 0 0\n0\n1 2 3 4 5\nnew 4\nnew 4\ncode 2\n1\n\
        job j has 2 inputs: 1 new, 1 to run again with another command; removes 4 earlier tasks; replaces 1 older result\n\
        q 0 0 0 0 5 0 0 0\nnew 4\nnew 4\n";
    step(&site, script, printed);
}

#[test]
fn shell_commands_that_a_job_suggests_do_what_it_says() {
    let site = Site::start();
    let script = r#"run="[ \$0 = 1 ] || until [ -e $PWD/go ]; do sleep 0.1; done; echo \$0 >> $PWD/ran; echo \$0"; seq 2 > in; touch go
        job() { exec bts --config $PWD/../bob.toml --space 'a lab' tasks map "bob's queue" --job j -j 1 --results '$r' "$@" -- sh -c "$run" {} < in > out 2> log; }
        (job); rm go out; (job --force) & w=$!; eventually 'test -s out'; kill $w; wait $w || :; cp log said
        grep -c 'the same command without --force' said; touch go; : > ran; (job); cat ran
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

#[test]
fn shell_job_releases_the_files_that_it_has_saved_if_a_worker_lacks_room() {
    let site = Site::with_processes(1, "", FILE_QUOTA);
    let script = r#"run="echo \$0 >> $PWD/ran; head -c 700000 /dev/urandom > \$0.out"
        bts --config ../bob.toml tasks work q -j 1 --trust alice -- sh -c "$run" {} > out 2> worker.log &
        job() { seq 9 | bts tasks map q --job j -j 0 --return {}.out -- sh -c "$run" {} 2> log; ls ?.out | wc -l; wc -l < ran; }
        job; grep -q 'has released the files' log; job"#;
    step(&site, script, "9\n9\n9\n9\n");
}

#[test]
fn shell_job_ends_although_its_results_or_its_inputs_fill_the_quota() {
    let site = Site::with_processes(1, "", FILE_QUOTA);
    let script = r#"seq 6 | bts tasks map q --job j -j 1 -- head -c 700000 /dev/urandom 2> log | wc -c; grep -q 'has removed . results' log
        bts tasks rm q --job j > out; for n in 1 2 3 4; do head -c 700000 /dev/urandom > $n; done
        seq 4 | bts tasks map q --job j -j 1 --file {} --return {}.out -- sh -c 'head -c 700000 /dev/urandom > $0.out' {} 2> log; ls ?.out | wc -l"#;
    step(&site, script, "4200000\n4\n");
}

#[test]
fn shell_worker_still_counts_the_files_of_results_that_a_run_has_renewed() {
    let site = Site::with_processes(1, "", FILE_QUOTA);
    let script = r#"run='head -c 700000 /dev/urandom > $0.out'
        bts --config ../bob.toml tasks work q -j 1 --trust alice -- sh -c "$run" {} > out 2> worker.log &
        job() { seq 3 | bts tasks map q --job j -j 0 --keep-results 200 --return {}.out -- sh -c "$run" {} 2> log; }
        job; sleep 2.5; job; seq 4 5 | push q --keep-results 200 --return {}.out
        eventually 'bts tasks ls 2>&1 | grep "the tasks of alice wait"'; counts q"#;
    step(&site, script, "q 0 0 1 0 4 0 0 1\n");
}

#[test]
fn shell_failing_job_waits_for_no_worker_that_could_not_run_it() {
    let site = Site::start();
    let script = r#"echo x > in; bts --config ../bob.toml tasks map q --job other -- sleep 100 < in 2> other.log &
        start work q -- echo another command; eventually '[ $(counts q | cut -d " " -f 9) = 2 ]'
        seq 8 | code bts -v tasks map q --job j -j 1 --attempts 1 -- false 2> errors; grep -c 'leaves the submitters' errors || :"#;
    step(&site, script, "code 1\n0\n");
}
