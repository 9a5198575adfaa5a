//! Long jobs in shell scripts: submitters that go away, results that fill a quota, exit codes and slots.
#![cfg(target_os = "linux")]

use crate::shell_tasks::step;
use crate::site::Site;

const SMALL_QUOTA: &str = "[limits]\nstored_bytes_per_client = 1048576";

#[test]
fn shell_job_is_continued_after_a_crash_listed_and_removed() {
    let site = Site::start();
    let script = r#"seq 4 > in; input=in; start map q --job night
        eventually 'grep "has 4 inputs: 4 new" log'; kill -9 $w
        work q -j 1 -- sh -c 'echo $0 >> ran; [ $0 != 3 ] && echo $0 || exit 65' {} > worked 2> log
        code bob tasks map q --job alice/night < in 2> log; bts tasks ls | tr -s ' '
        start work q -- sh -c 'echo $0 >> ran; echo $0' {}
        seq 5 | tac | bts tasks map q --job night 2>&1; wc -l < ran
        bts tasks rm q --job night; code bts tasks rm q --job night 2> log"#;
    let printed = r#"1
2
4
code 1
QUEUE BLOCKED SCHEDULED WAITING RUNNING DONE FAILED CANCELLED WORKERS
q 0 0 0 0 3 1 0 0

JOB QUEUE BLOCKED SCHEDULED WAITING RUNNING DONE FAILED CANCELLED
night q 0 0 0 0 3 1 0
bts: job night has 5 inputs: 3 done, 1 new, 1 to run again after a failure; you may stop this command, and repeat it later for the results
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
fn shell_job_prints_the_results_of_todays_program() {
    let site = Site::start();
    let script = r#"job() { seq 2 | bts tasks map q --job night -- "$@" 2> log | xargs; cut -d : -f 3 log | cut -d ';' -f 1; }
        job echo old {}; job echo new {}; job echo new {}
        for text in one two; do printf '#!/bin/sh\necho %s\n' $text > program; chmod +x program; job ./program; done
        rm program; job; counts q"#;
    let printed = "old 1 old 2
 2 new
new 1 new 2
 2 to run again with another command
new 1 new 2
 2 done
one one
 2 to run again with another command
two two
 2 to run again with another command
two two
 2 done
q 0 0 0 0 2 0 0 0
";
    step(&site, script, printed);
}

#[test]
fn shell_job_runs_no_waiting_input_with_an_old_script() {
    let site = Site::start();
    let script = r#"echo 'echo old $1' > script; seq 3 > in; input=in; start map q --job night --file script
        eventually 'grep "3 new" log'; kill -9 $w; echo 'echo new $1' > script
        bts tasks map q --job night --file script -- sh script {} < in 2> log; counts q"#;
    step(&site, script, "new 1\nnew 2\nnew 3\nq 0 0 0 0 3 0 0 0\n");
}

#[test]
fn shell_job_does_not_take_its_own_result_for_a_change() {
    let site = Site::start();
    let script = r#"job() { echo a | bts tasks map q --job night --file {} --return {} -- sh -c 'echo x >> $0' {} 2> log; wc -l < a; }
        echo x > a; job; job; echo y >> a; job; chmod +x a; job; rm a; job"#;
    step(&site, script, "2\n2\n4\n5\n5\n");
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

#[test]
fn shell_kept_results_hold_up_only_their_submitter_and_drops_are_reported() {
    let site = Site::with_processes(
        1,
        "",
        &format!("{SMALL_QUOTA}\nfile_bytes_per_client = 1048576"),
    );
    let script = r#"yes 60000 | head -20 | eve tasks push q --keep-results 604800 > ids
        start work q -j 1 -- head -c {} /dev/zero
        eventually 'bts tasks ls 2>&1 | grep "the tasks of eve wait"'
        bts tasks wait q $(echo 3 | bob tasks push q) | wc -c
        for id in $(cat ids); do bts tasks wait q $id | wc -c; bts tasks rm q $id > removed; done | uniq -c | tr -s ' '
        yes 60000 | head -10 | bob tasks push q > ids
        eventually 'bts tasks results q 2>&1 | grep "have dropped about"'
        code bts tasks wait q $(head -1 ids) 2>&1 | grep -c 'to make room'"#;
    step(&site, script, "3\n 20 60000\n1\n");
}

#[test]
fn shell_retries_that_fill_a_quota_do_not_wedge_their_worker() {
    let site = Site::with_processes(1, "", SMALL_QUOTA);
    let script = r#"for user in ann bob eve; do for n in $(seq 25); do printf '%015000d\n' $n; done | $user tasks push q > ids; done
        start work q -j 2 --backoff 4 --attempts 99 --until-empty --keep-results 0 -- test -e back
        eventually 'bts tasks ls 2>&1 | grep "fill its room"'; touch back; wait $w; cut -d , -f 1 out"#;
    step(&site, script, "q: 75 tasks finished\n");
}
