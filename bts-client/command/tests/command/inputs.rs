//! Files as people save them, and the hosts on which programs run.
#![cfg(target_os = "linux")]

use crate::shell_tasks::step;
use crate::site::Site;

#[test]
fn saved_lists_give_the_results_of_clean_ones() {
    let site = Site::start();
    let script = r#"printf '\357\273\277S1\r\n\r\nS2\r\n' | bts tasks map q -- printf '<%s>' {}
        printf 'S\344\r\0' | bts tasks map q --null -- printf %s {} | wc -c
        printf 'a\nS\344\n' | code bts tasks push other 2> log; grep -c 'line 2 is not UTF-8' log
        echo a | code bts tasks map q -- echo '{#}' 2> log; grep -c 'GNU parallel' log
        bts out '("job", 1)' '("job", 2)'; bts --json rdp --all '("job", _)' | bts --space copy load -"#;
    let printed = "<S1><S2>3\ncode 2\n1\ncode 2\n1\n2 tuples loaded\n";
    step(&site, script, printed);
}

#[test]
fn programs_keep_their_huge_pages() {
    let site = Site::start();
    let script = r#"probe='grep THP_enabled /proc/self/status'; $probe > own || exit 0
        echo a | bts tasks map q -- sh -c "$probe" | cmp - own; bts lock run a -- $probe | cmp - own"#;
    step(&site, script, "");
}

#[test]
fn exit_codes_arrive_although_sigchld_is_ignored() {
    let site = Site::start();
    let script = r#"code env --ignore-signal=CHLD bts lock run a -- sh -c 'exit 7'
        echo a | env --ignore-signal=CHLD bts tasks map q -- cat"#;
    step(&site, script, "code 7\na\n");
}

#[test]
fn suspended_worker_suspends_its_program_and_its_time_limit() {
    let site = Site::start();
    let script = r#"echo a | push q --time-limit 10 --attempts 1
        start work q --until-empty --claim-ttl 600 -- sh -c 'echo $$ > pid; until [ -e go ]; do sleep 0.1; done; sleep 1; echo done'
        eventually 'test -s pid'; kill -TSTP $w; eventually 'grep "^State:.T" /proc/$(cat pid)/status'
        sleep 11; touch go; kill -CONT $w; bts tasks wait q $(cat ids)"#;
    step(&site, script, "done\n");
}

#[test]
fn outputs_are_replaced_without_file_locks() {
    let site = Site::start();
    let script = r#"echo 'int flock() { return -1; }' | cc -shared -x c -o no-locks.so -
        for n in 1 2; do echo a | LD_PRELOAD=$PWD/no-locks.so bts tasks map q --return out -- sh -c "echo $n > out"; done; cat out"#;
    step(&site, script, "2\n");
}

#[test]
fn worker_obeys_its_limit_on_memory() {
    let site = Site::start();
    let script = r#"prlimit --rss=1073741824 bts tasks work q -- cat 2> log & echo a | push q --memory 2G
        eventually 'bts tasks ls q 2>&1 | grep "large enough"'"#;
    step(&site, script, "");
}

#[test]
fn value_that_does_not_fit_into_memory_is_refused() {
    let site = Site::start();
    let script = r#"small() { prlimit --rss=$((300 << 20)) bts "$@" 2>&1 | grep -c 'lacks the memory'; }
        head -c 150M /dev/zero | tr '\0' a > value; bts out --file value '("large")'
        small tasks push q < value; small tasks map q -- wc < value; small load value; small load - < value
        small inp '("large", _)'; bts count '("large", _)'
        echo a | small tasks map r --attempts 1 -- cat value"#;
    step(&site, script, "1\n1\n1\n1\n1\n1\n1\n");
}

#[test]
fn waiting_commands_name_the_holder() {
    let site = Site::start();
    let script = r#"bob key set db old; bts key hold db new -- true 2> log & bts lock run a -- sh -c 'touch held; sleep 600' &
        eventually 'test -e held'; bts lock run a -- true 2> locked &
        eventually 'grep "waiting.*db.*bob" log && grep "waiting.*held by alice" locked'"#;
    step(&site, script, "");
}
