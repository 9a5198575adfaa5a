//! Long jobs in shell scripts: submitters that go away, results that fill a quota, exit codes and
//! slots.
#![cfg(target_os = "linux")]

use crate::shell_tasks::step;
use crate::site::Site;

const SMALL_QUOTA: &str = "[limits]\nstored_bytes_per_client = 1048576";

#[test]
fn shell_job_is_continued_after_a_crash_listed_and_removed() {
    let site = Site::start();
    let script = r#"seq 4 > in; input=in; start map q --job night
        eventually 'grep submitted log'; kill -9 $w
        work q -j 1 -- sh -c 'echo $0 >> ran; [ $0 != 3 ] && echo $0 || exit 65' {} > worked 2> log
        code bob tasks map q --job alice/night < in 2> log; bts tasks ls | tr -s ' '
        start work q -- sh -c 'echo $0 >> ran; echo $0' {}
        seq 5 | tac | bts tasks map q --job night --resume 2>&1; wc -l < ran
        bts tasks rm q --job night; code bts tasks rm q --job night 2> log"#;
    let printed = r#"1
2
4
code 1
QUEUE BLOCKED SCHEDULED WAITING RUNNING DONE FAILED CANCELLED WORKERS
q 0 0 0 0 3 1 0 0

JOB QUEUE BLOCKED SCHEDULED WAITING RUNNING DONE FAILED CANCELLED
night q 0 0 0 0 3 1 0
bts: job night has 5 inputs: 3 done, 1 new, 1 to run again
bts: submitted; you may stop this command, and later repeat it with --resume, or collect with `bts tasks wait q --job alice/night`
5
4
3
2
1
6
5 tasks removed
code 2
"#;
    step(&site, script, printed);
}

#[test]
fn shell_job_is_collected_by_its_name_alone() {
    let site = Site::start();
    let script = r#"job() { printf '%s\n' "$@" | bts tasks map q --job night --resume --return {}.out -- sh -c 'echo $0 | tee $0.out' {} > out 2> log; }
        submit() { printf '%s\n' "$@" > in; input=in; start map q --job night --return {}.out; eventually 'grep submitted log'; kill $w; wait $w || :; }
        submit c a; work q -- sh -c 'echo $0 | tee $0.out' {} > out; mkdir other; cd other
        bob tasks wait q --job alice/night 2>&1 | grep -c 'only --results'; ls
        code bob tasks wait q --job alice/night --return {}.out 2> ../log
        bob tasks wait q --job alice/night --results r > ../out 2> ../log; cat r/*/files/*
        code bob tasks wait q --job night 2> ../log
        bts tasks wait q --job night 2>&1; ls *.out
        bts tasks rm q $(grep -o 'night:[0-9a-f]*' r/a/status.json); code bts tasks wait q --job night 2> ../log
        bts inp '("task job", _, _, _, _)' > ../out; bts tasks wait q --job night 2>&1 | grep -c 'has not submitted all'
        job a; bts tasks rm q --job night; bts count '("task job", _, _, _, _)'"#;
    let printed = "1\ncode 2\na\nc\ncode 2\nbts: job night has 2 inputs: 2 done\nc\na\na.out\nc.out\n\
                   1 task removed\nc\ncode 1\n1\n2 tasks removed\n0\n";
    step(&site, script, printed);
}

#[test]
fn shell_job_says_that_a_worker_has_another_command_although_it_makes_progress() {
    let site = Site::start();
    let script = r#"start work q -- echo old; seq 300 > in
        bts tasks map q --job night -j 1 -- sleep 0.5 < in > printed 2> errors & map=$!
        eventually 'grep "declined task.*another command" errors'; kill $map
        start work other -j 1 -- sh -c 'echo $PWD'; mkdir laptop; cd laptop
        seq 3 | bts tasks map other --job night -j 0 -- sh -c 'echo $PWD' 2> errors | grep -c laptop || :"#;
    step(&site, script, "0\n");
}

#[test]
fn shell_worker_has_the_cores_of_its_allocation() {
    let site = Site::start();
    let script = r#"seq 9 | SLURM_CPUS_ON_NODE=64 SLURM_CPUS_PER_TASK=1 bts tasks map q -- sh -c 'sleep 0.1; echo $BTS_TASK_SLOT' | uniq"#;
    step(&site, script, "0\n");
}

#[test]
fn shell_job_runs_no_waiting_input_with_an_old_script() {
    let site = Site::start();
    let script = r#"echo 'echo old $1' > script; seq 3 > in; input=in; start map q --job night --file script
        eventually 'grep submitted log'; kill -9 $w; echo 'echo new $1' > script
        bts tasks map q --job night --resume --file script -- sh script {} < in 2> log; counts q"#;
    step(&site, script, "new 1\nnew 2\nnew 3\nq 0 0 0 0 3 0 0 0\n");
}

#[test]
fn shell_program_gives_up_declines_and_asks_for_a_later_retry() {
    let site = Site::start();
    let script = r#"for code in 65 69 75; do echo $code | push q --id $code; done
        bts tasks work q -j 1 --idle-timeout 3 -- sh -c 'echo 3600; echo slot $BTS_TASK_SLOT >&2; exit $0' {} > out 2> log
        has q 65 'reason *gave up'; has q 69 'attempts *0'; has q 69 'report *declined: exit code 69: slot 0'
        has q 75 'due *in 59'; counts q"#;
    let printed = "q 0 1 1 0 0 1 0 0\n";
    step(&site, script, printed);
}

#[test]
fn shell_program_that_fails_while_its_worker_stops_uses_no_attempt() {
    let site = Site::start();
    let script = r#"echo x | push q --id a --attempts 1
        start work q -- sh -c 'trap "sleep 3; exit 143" TERM; echo $$ > pid; sleep 100 & wait'
        eventually 'test -s pid'; kill $w; eventually 'grep stopping log'; kill $(cat pid); wait $w; counts q"#;
    step(&site, script, "q 0 0 1 0 0 0 0 0\n");
    // Slurm signals all processes, and the program exits with 0.
    let script = r#"half='trap "echo \"(2)\"; exit 0" TERM; echo $$ > pid; touch began; sleep 100 & wait'; bts out '(1)'
        stop() { eventually 'test -e began'; rm began; kill $w; eventually 'grep stopping log'
            for it in $(cat /proc/$w/task/*/children); do [ $it = $(cat pid) ] || kill $it; done; kill -s TERM -- -$(cat pid); wait $w; }
        start work q -- sh -c "$half"; stop; counts q
        bts work '(1)' -- sh -c "$half" > out 2> log & w=$!; stop; bts rd '(_)'"#;
    step(&site, script, "q 0 0 1 0 0 0 0 0\n(1)\n");
}

#[test]
fn shell_worker_stops_on_the_signals_of_batch_systems_unless_it_ignores_them() {
    let site = Site::start();
    let script = r#"echo x | push q --id a --attempts 1
        for signal in USR1 USR2 XCPU; do
            rm -f began; start work q --grace 0 -- sh -c 'touch began; exec sleep 100'
            eventually 'test -e began'; kill -$signal $w; wait $w
        done
        rm began; nohup bts tasks work q --until-empty -- sh -c 'touch began; until [ -e go ]; do sleep 0.1; done' > out 2> log & w=$!
        eventually 'test -e began'; kill -HUP $w; sleep 1; touch go; wait $w; code grep stopping log; counts q"#;
    step(&site, script, "code 1\nq 0 0 0 0 1 0 0 0\n");
}

#[test]
fn shell_log_has_what_a_program_prints_after_its_time_limit() {
    let site = Site::start();
    let script = r#"echo x | push q --id a --attempts 1 --time-limit 3
        work q -- sh -c 'trap "sleep 0.2; echo cleaned up >&2; exit" TERM; sleep 100 & wait' > out 2> log; bts tasks logs q a"#;
    step(&site, script, "cleaned up\n");
}

#[test]
fn shell_job_says_that_it_waits_for_room_for_its_files() {
    let site = Site::with_processes(1, "", "[limits]\nfile_bytes_per_client = 1000000");
    let script = r#"for name in a b; do head -c 700000 /dev/urandom > $name; echo $name; done > in
        input=in; start map q --job j --file {} -- true; eventually 'grep "waiting for free capacity" log'; kill -0 $w"#;
    step(&site, script, "");
}

#[test]
fn shell_worker_goes_on_while_nobody_reads_its_errors() {
    let site = Site::start();
    let script = r#"mkfifo pipe; exec 3<> pipe; touch log; echo 'yes >&2 & sleep 1; touch full; wait' | push q --id loud
        bts tasks work q -j 2 --claim-ttl 2 --grace 0 -- sh > out 2> pipe & w=$!
        eventually 'test -e full'; echo 'echo why >&2; exit 65' | push q --id quiet; eventually 'has q quiet "state *failed"'
        kill $w; wait $w; counts q"#;
    step(&site, script, "q 0 0 1 0 0 1 0 0\n");
}

/// `dd` fills the pipe. The worker's stdout and stderr are both this pipe, as in a container.
#[test]
fn shell_full_pipe_changes_no_outcome() {
    let site = Site::start();
    let script = r#"mkfifo pipe; exec 3<> pipe; touch log; dd if=/dev/zero of=pipe bs=1 oflag=nonblock 2> /dev/null || :
        loud='echo note >&2; yes | head -c $0 >&2; echo $0'
        bts tasks work q -j 2 -- sh -c "$loud" {} > pipe 2>&1 & w=$!
        printf '0\n10000000\n' | timeout 100 bts tasks map q --attempts 1
        kill $w; echo $w > pid; eventually 'dead pid'; wait $w
        printf '0\n100000\nbad\n' | code timeout 100 bts tasks map own --attempts 1 -- sh -ec "$loud" {} 2> pipe"#;
    step(&site, script, "0\n10000000\n0\n100000\ncode 1\n");
}

#[test]
fn shell_kept_results_and_unread_results_hold_up_only_their_submitter() {
    let site = Site::with_processes(
        1,
        "",
        &format!("{SMALL_QUOTA}\nfile_bytes_per_client = 1048576"),
    );
    let script = r#"yes 60000 | head -20 | eve tasks push q --keep-results 604800 > ids
        start work q -j 1 -- head -c {} /dev/zero
        eventually 'bts tasks ls 2>&1 | grep "the tasks of eve wait"'
        bts tasks wait q bob/$(echo 3 | bob tasks push q) | wc -c
        for id in $(cat ids); do bts tasks wait q eve/$id | wc -c; bts tasks rm q eve/$id > removed; done | uniq -c | tr -s ' '
        yes 60000 | head -14 | bob tasks push q > ids
        eventually 'bts tasks ls 2>&1 | grep "the tasks of bob wait"'
        echo 1 | bob tasks push q 2>&1 >> ids | grep -c 'unread or kept results'
        for id in $(cat ids); do bob tasks wait q $id | wc -c; done | uniq -c | tr -s ' '"#;
    step(&site, script, "3\n 20 60000\n1\n 14 60000\n 1 1\n");
}

/// The submitter has no quota for its acknowledgements.
#[test]
fn shell_reader_with_a_full_quota_removes_what_holds_up_its_tasks() {
    let site = Site::with_processes(1, "", SMALL_QUOTA);
    let script = r#"seq 60 | bob tasks push q > ids
        start work q -j 1 -- printf %015000d {}
        eventually 'bts tasks ls 2>&1 | grep "the tasks of bob wait"'
        for size in 15000 1; do
            fill() { bob --timeout 2 out $(printf "(\"filler\",\"%0${size}d\") " $(seq 70)) 2>&1; }; eventually 'fill | grep "bts cluster spaces"'
        done
        bob tasks wait q $(cat ids) | wc -c"#;
    step(&site, script, "900000\n");
}

#[test]
fn shell_retries_that_fill_a_quota_do_not_wedge_their_worker() {
    let site = Site::with_processes(1, "", SMALL_QUOTA);
    let script = r#"for user in ann bob eve; do for n in $(seq 25); do printf '%015000d\n' $n; done | $user tasks push q > ids; done
        start work q -j 2 --backoff 4 --attempts 99 --until-empty --keep-results 0 -- test -e back
        eventually 'bts tasks ls 2>&1 | grep "fill its quota share"'; touch back; wait $w; cut -d , -f 1 out"#;
    step(&site, script, "q: 75 tasks finished\n");
}
