//! `bts tasks` in shell scripts. The steps of a test share a cluster, and each has a queue of its
//! own.
#![cfg(target_os = "linux")]

use crate::site::{Site, expect};

/// Functions for the steps. `start` runs `bts tasks` in the background, with its process id in `$w`
/// and its stderr in `log`.
const FUNCTIONS: &str = r#"
    set -e; cd "$(mktemp -d ./XXXXXX)"
    trap 'jobs -p > jobs; kill -9 $(cat jobs) 2> /dev/null || :' EXIT
    start() { bts tasks "$@" < "${input:-/dev/null}" > "${out:-out}" 2> log & w=$!; }
    eventually() { n=0; until eval "$1" > /dev/null 2>&1; do [ $((n += 1)) -lt 1200 ] || { cat log >&2; exit 99; }; sleep 0.05; done; }
    code() { "$@" && echo "code 0" || echo "code $?"; }
    push() { bts tasks push "$@" > ids; }
    work() { q=$1; shift; bts tasks work "$q" --until-empty "$@"; }
    has() { bts tasks show "$1" "$2" | grep -q "^$3"; }
    counts() { bts tasks ls "$1" | sed -n 2p | tr -s ' '; }
    dead() { for pid in $(cat "$1"); do [ -z "$(tr -d '\0' < /proc/$pid/cmdline)" ] || return 1; done 2> /dev/null; }
"#;

/// Runs a script in a new directory, and checks that it succeeds with this output.
#[track_caller]
pub(crate) fn step(site: &Site, script: &str, printed: &str) {
    println!("{script}");
    let output = site.shell(&format!("{FUNCTIONS}{script}"));
    expect(&output, 0, printed);
}

/// A worker and a replica are killed in the middle. Each number still has exactly one result.
#[test]
fn shell_task_farm_survives_a_dead_worker_and_a_dead_replica() {
    let mut site = Site::start();
    let script = r#"seq 60 | push farm
        start work farm -j 2 --claim-ttl 2 -- sh -c '[ $0 -lt 20 ] || { touch half; sleep 100; }; factor $0' {}
        eventually 'test -e half'; kill -9 $w; cp ids ../farm"#;
    step(&site, script, "");
    site.stop(2);
    let script = "work farm -- factor > out; seq 60 | factor > expected
        bts tasks wait farm $(cat ../farm) | cmp - expected; bts tasks results farm | wc -l";
    step(&site, script, "60\n");
}

#[test]
fn shell_map_prints_outputs_in_order_and_reports_failed_inputs() {
    let site = Site::start();
    let script = r"seq 200 > in; bts tasks map order -j 3 -- printf '\377%s-%s\r' {} x{}{} < in > out
        for n in $(cat in); do printf '\377%s-%s\r' $n x$n$n; done | cmp - out";
    step(&site, script, "");
    // No shell sees a task, and a task is one argument.
    let script = r#"printf '%s\0' '$(echo a) *;' '{"Text":"{}"}' 'b
c' | bts tasks map -0 quotes -- printf '<%s>' {}"#;
    step(&site, script, "<$(echo a) *;><{\"Text\":\"{}\"}><b\nc>");
    let script = r#"seq 40 | code bts tasks map some --attempts 2 --backoff 0 -- sh -c '
            case $0 in 30) echo "odd $BTS_TASK_ATTEMPT" >&2; exit 3;; 1|40) echo $0;; esac' {} 2> log; cat log
        printf '1\n\n0\n' | code bts tasks map json --json --attempts 1 -- expr {} 2> log"#;
    let printed = r#"1
40
code 1
odd 1
odd 2
bts: "30" failed: exit code 3: odd 2
bts: 1 of 40 inputs failed
{"task":"1","result":"1\n"}
{"task":"0","error":"exit code 1","reason":"attempts","output":"0\n"}
code 1
"#;
    step(&site, script, printed);
    let script = r#"seq 3 > in; input=in; start map remote; eventually 'grep "has no worker" log'
        work remote -- cat > worked; wait $w; cat out; bts tasks map empty < /dev/null"#;
    step(&site, script, "1\n2\n3\n");
    // On a terminal, the progress has a total, and no task can send control characters.
    let script = r#"printf 'a\033[31m\nb\n' > in
        TERM=xterm script -qec "stty cols 80; bts tasks map tty -- sh -c 'echo \$0; echo \$0 >&2;
            until grep -q /2 screen; do sleep 0.05; done' {} < in" /dev/null < /dev/null > screen
        grep -cF 'a\u{1b}[31m' screen"#;
    step(&site, script, "2\n");
    step(&site, "bts tasks ls 2>&1", NO_QUEUES);
}

#[test]
fn shell_says_why_nothing_moves() {
    let site = Site::start();
    for job in ["", "--job night"] {
        let script = format!(
            r#"bts --verbose tasks work q$$ -- sh -c 'echo no licence >&2; exit 69' 2> worker &
            seq 3 > in; input=in; start map q$$ {job}; eventually 'grep "declined.*no licence" log'
            eventually 'bts tasks ls q$$ 2>&1 | grep "declined.*no licence"'
            grep -q 'the worker claims a task, because' worker"#
        );
        step(&site, &script, "");
    }
    let script = r#"echo x | push order --id a --delay 1000; echo y | push order --id b --after a
        start work order -- cat; start wait order b; eventually 'grep "task b waits for task a" log'
        eventually 'grep "task a is due in" log'"#;
    step(&site, script, "");
}

#[test]
fn shell_line_arrives_as_a_line() {
    let site = Site::start();
    let script = r#"loop='while read -r line; do echo "$line"; done'
        printf 'a\nä\nlast' > in; { cat in; echo; } > lines
        push q < in; work q -- sh -c "$loop" > out; bts tasks wait q $(cat ids) | cmp - lines
        seq 100 >> lines; bts tasks map m -- sh -c "$loop" < lines | cmp - lines
        printf 'a\0b\0' | bts tasks map m -0 -- cat; echo c | bts tasks map m -- printf %s {}"#;
    step(&site, script, "abc");
    let script = r#"checked() { bts tasks map c --attesters alice --attempts 1 "$@" -- wc -c; }
        echo a | checked; printf a | checked -0; printf '\377' | checked -0; printf '\377\n' | code checked"#;
    step(&site, script, "2\n2\n1\ncode 2\n");
}

#[test]
fn shell_map_runs_only_its_own_inputs() {
    let site = Site::start();
    let script = r#"echo secret | push q --priority high --id bob --config ../bob.toml
        echo other | push q --priority high --id alice
        for options in '' '--attesters alice'; do echo own | bts tasks map q -j 1 $options -- sh -c 'echo $0 >> ran' {}; done
        cat ran; code has q bob 'worker.*@'; code has q alice 'worker.*@'"#;
    step(&site, script, "own\nown\ncode 1\ncode 1\n");
}

#[test]
fn shell_map_runs_only_on_workers_with_its_command_and_files() {
    let site = Site::start();
    // The worker's script is first equal, and then edited.
    let script = r#"mkdir host; echo 'echo $1 new' | tee job > host/job; echo 1 > in; input=in
        for q in words files; do env -C host bts tasks work $q -- sh job {} > worked 2>&1 & done
        env -C host bts tasks work label --command v1 -- sh job {} > worked 2>&1 &
        bts tasks map files -j 0 -- sh job {} < in; echo 'echo $1 old' > host/job
        start map words -j 0 -- sh job {} more; eventually 'bts tasks ls words 2>&1 | grep "declined.*another command"'
        start map files -j 0 -- sh job {}; eventually 'bts tasks ls files 2>&1 | grep "declined.*another version"'
        bts tasks map label --command v1 -j 0 -- sh job {} more < in"#;
    step(&site, script, "1 new\n1 old\n");
    let script = r#"job() { echo a | code bts tasks map resumed --job j --resume -- "$@" 2> log; }
        echo 'echo old' > script; job sh script; echo 'echo new' > script; job sh script; grep -c 'the program changed' log"#;
    step(&site, script, "old\ncode 0\ncode 2\n1\n");
    // The script of a shell names a source file, and a file that it writes.
    let script = r#"job() { echo a | code bts tasks map inner --job j --resume -- sh -c 'sh "my job.sh"|cat;date +%N>>ran' 2> log; }
        echo 'echo old' > 'my job.sh'; touch ran; job; job; echo 'echo new' > 'my job.sh'; job; grep -c 'the program changed' log"#;
    step(&site, script, "old\ncode 0\nold\ncode 0\ncode 2\n1\n");
}

const NO_QUEUES: &str = "bts: the space default has no tasks and no workers\n";

#[test]
fn shell_map_that_is_interrupted_leaves_nothing_behind() {
    let site = Site::start();
    for signal in ["INT", "TERM"] {
        let script = format!(
            "seq 500 > in; input=in; start map stopped -j 1 -- sh -c 'sleep 100 & echo $$ $! > pids; wait'
            eventually 'test -s pids'; kill -{signal} $w; code wait $w; eventually 'dead pids'"
        );
        step(&site, &script, "code 130\n");
    }
    // The reader of stdout leaves, or stops reading.
    step(
        &site,
        "yes | bts tasks map head -- echo {} | head -n 1",
        "y\n",
    );
    let script =
        "mkfifo pipe; exec 3<> pipe; seq 2 > in; input=in out=pipe; start map full -- seq 20000
        head -c 1 <&3; kill $w; code wait $w";
    step(&site, script, "1code 130\n");
    // A push that was under way ends with the lease, which must not be left to expire.
    let script =
        r#"code bts rdp '("task heartbeat", _)'; eventually 'bts tasks ls 2>&1 | grep "no tasks"'"#;
    step(&site, script, "code 1\n");
}

#[test]
fn shell_worker_stops_in_two_steps() {
    let site = Site::start();
    let script = r#"printf 'a\nb\n' | push warm
        start work warm -j 1 --grace 100 -- sh -c 'touch began; until [ -e go ]; do sleep 0.05; done'
        eventually 'test -e began'; kill $w; eventually 'grep "may finish within 100 s" log'; touch go
        code wait $w; cat out; bts tasks results warm | wc -l"#;
    let printed = "code 0\nwarm: 1 task finished, 0 attempts failed\n1\n";
    step(&site, script, printed);
    let program =
        r#"sh -c 'trap "echo cleaned up >&2; exit 1" TERM; touch began; sleep 100 & wait'"#;
    for (options, again) in [("--grace 100", "kill -INT $w"), ("--grace 0.1", ":")] {
        let script = format!(
            "echo x | push cold --id a; start work cold {options} -- {program}
            eventually 'test -e began'; kill $w; eventually 'grep stopping log'; {again}; code wait $w
            grep cleaned log; bts tasks show cold a | grep -E '^(state|attempts)'"
        );
        let printed = "code 0\ncleaned up\nstate        waiting\nattempts     0\n";
        step(&site, &script, printed);
    }
}

#[test]
fn shell_worker_ends_a_program_with_all_its_children() {
    let site = Site::start();
    // One child ignores SIGTERM, and has a process group of its own.
    let script = r#"echo x | push cancel --id a; echo y | push cancel --id b
        start work cancel -j 1 --until-empty --claim-ttl 4 -- sh -c '[ $0 = y ] && exec echo free
            setsid sh -c "trap \"\" TERM; echo $$ \$\$ > pids; exec sleep 100" & wait' {}
        eventually 'test -s pids'; bts tasks cancel cancel a; wait $w; eventually 'dead pids'
        code bts tasks wait cancel a b 2>&1"#;
    let printed = "1 task cancelled\nbts: task a was cancelled\nfree\ncode 1\n";
    step(&site, script, printed);
    for (of_task, of_worker) in [("--time-limit 0.2", ""), ("", "--time-limit 0.2")] {
        let script = format!(
            "echo x | push limit --attempts 1 {of_task}; work limit {of_worker} -- sleep 100 > out
            bts tasks wait limit $(cat ids) 2>&1 | grep -c 'the time limit of 200ms'"
        );
        step(&site, &script, "1\n");
    }
    // The worker writes the task after it has told the watchdog. The first program ends while the
    // second one runs.
    let script = r#"printf 'short\nlong\n' | push killed
        start work killed -j 2 -- sh -c 'case $(cat) in
            short) until [ -s pids ]; do sleep 0.05; done;;
            long) sleep 100 & echo $$ $! > pids; wait;; esac'
        eventually 'bts tasks results killed | grep short'; code dead pids; kill -9 $w; eventually 'dead pids'"#;
    step(&site, script, "code 1\n");
}

#[test]
fn shell_program_never_outlives_bts() {
    let site = Site::start();
    // The program has an orphan in another process group, and a child in another session without
    // environment variables.
    let program = r#"sh -c '(timeout 100 sleep 100 & echo $! > pids)
        env -i setsid sleep 100 & echo $$ $! >> pids; kill -9 $PPID; wait'"#;
    step(&site, "echo x | push work", "");
    for (command, input) in [
        ("lock run a", "in"),
        ("lock run terminal", "/dev/ptmx"),
        ("lock semaphore a 1", "in"),
        ("lock elect a me", "in"),
        ("key hold a 1", "in"),
        ("hold '(1)'", "in"),
        ("tasks work work", "in"),
        ("tasks map map", "in"),
    ] {
        let script = format!(
            "echo x > in; bts {command} -- {program} < {input} > log 2>&1 || echo $?; eventually 'dead pids'"
        );
        step(&site, &script, "137\n");
    }
}

#[test]
fn shell_worker_survives_its_programs() {
    let site = Site::start();
    // Each task is longer than the buffer of a pipe, and no program reads it.
    let script = r#"for id in deaf flood noisy daemon killed; do seq 20000 | push odd --null --id $id; done
        work odd --attempts 1 --size-limit 200000 -- sh -c 'case $BTS_TASK_ID in
            deaf) (sleep 0.1; echo done) & ;;
            flood) trap "" PIPE; yes; sleep 100;;
            noisy) yes | head -c 5000000 >&2; echo done;;
            daemon) exec 3<&0; setsid sh -c "touch left; exec yes >&2" & until [ -e left ]; do sleep 0.05; done; echo done;;
            killed) kill -9 $$;; esac' 2> /dev/null
        code bts tasks wait odd deaf flood noisy daemon killed 2>&1 | grep -v '^ ' | cut -d , -f 1"#;
    let printed = "odd: 2 tasks finished, 3 attempts failed
done
bts: task flood failed: the result is larger than 200000 bytes: raise --size-limit
done
bts: task daemon failed: children of the program were still running 3 seconds after its end
bts: task killed failed: killed by signal 9 (SIGKILL)
code 1
";
    step(&site, script, printed);
    let script = r#"bts out '(x"610062")'; code bts claim '(bytes)' --field 0 -- echo {} 2> log; grep -c NUL log
        head -c 140000 /dev/zero | tr '\0' x | push argument; work argument --attempts 1 -- echo {}"#;
    let failed = "argument: 0 tasks finished, 1 attempt failed\n";
    step(&site, script, &format!("code 2\n1\n{failed}"));
}

#[test]
fn shell_worker_that_is_broken_uses_no_attempts() {
    let site = Site::start();
    let script = r#"echo x | push broken --id a --attempts 1; printf '#!/no/shell\n' > job
        code work broken -- ./job 2>&1; code work broken -- no-such-job 2>&1
        chmod +x job; start work broken -- ./job; eventually 'has broken a "report.*declined: cannot start ./job"'
        kill $w; wait $w; work broken -- cat"#;
    let printed = r#"bts: "./job" is not executable: `chmod +x` changes that
code 2
bts: there is no program "no-such-job"
code 2
broken: 1 task finished, 0 attempts failed
"#;
    step(&site, script, printed);
    // The worker starts before its cluster.
    let script = r#"bts certs cluster . --replicas 4 --clients alice 2> log >&2
        hosts=127.$(($$ % 250 + 1)).$(($$ / 250 % 250)).7; sed -i "s/127\.0\.0\.1/$hosts/" cluster.toml replica-*.toml
        export BTS_CONFIG=alice.toml; start work early --until-empty -- cat
        eventually 'grep "waiting for the cluster" log'
        for n in 0 1 2; do bts replica --config replica-$n.toml > replica.log 2>&1 & done
        code wait $w; grep -c "waiting for the cluster" log"#;
    step(&site, script, "code 0\n1\n");
    // Its certificate is from another authority.
    let script = r#"addresses=$(grep -o '127[0-9.]*:[0-9]*' ../cluster.toml | paste -s -d ,)
        bts certs cluster . --replicas 4 --clients alice --addresses $addresses > log 2>&1
        code bts --config alice.toml tasks work refused -- cat"#;
    step(&site, script, "code 4\n");
}

#[test]
fn shell_tasks_run_by_priority_and_age() {
    let site = Site::start();
    let script = r#"echo low | push order --priority low; seq -f old%g 20 | push order
        echo new | push order; echo high | push order --priority high
        work order -j 1 -- sh -c 'echo $0 >> ran' {} > out; tr -d 0-9 < ran | uniq"#;
    step(&site, script, "high\nold\nnew\nlow\n");
    // The back-off of failed tasks occupies no worker.
    let script = r#"yes bad | head -n 4 | push retry --backoff 1000; start work retry -j 1 -- test {} = good
        eventually 'counts retry | grep "retry 0 4 0 0"'; echo good | push retry; bts tasks wait retry $(cat ids)
        grep -c 'attempt 1: exit code 1' log; kill $w; wait $w; bts tasks clear retry"#;
    step(&site, script, "4\n5 tasks removed\n");
    let script = "echo x | push later --id a --delay 1000; has later a 'due *in .* min'
        start wait later a; eventually 'grep \"task a is due in\" log'
        code connected bts --timeout 3 tasks wait later a; echo x | push soon --delay 0.2; work soon -- cat";
    let printed = "code 3\nsoon: 1 task finished, 0 attempts failed\n";
    step(&site, script, printed);
}

#[test]
fn shell_push_has_ids_and_dependencies() {
    let site = Site::start();
    let script = "echo first | bts tasks push once --id a; echo first | bts tasks push once --id a --json 2>&1
        seq 2 | code push once --id b; code push once --id b < /dev/null; echo x | code push once --id ../b
        work once -- cat > out; bts tasks wait once a; bts tasks wait once a --json";
    let printed = r#"a
bts: task a exists already, so nothing was added
{"id":"a","new":false}
code 2
code 2
code 2
first
{"id":"a","result":"first\n"}
"#;
    step(&site, script, printed);
    // A task of another queue is no dependency.
    let script = r#"echo x | code push publish --after a; echo x | code push publish --after-file missing
        seq 20 | push parts; mv ids parts; echo last | push parts --priority high --after-file parts
        echo never | push parts --id never --after $(head -n 1 parts) --after $(cat ids) --delay 1000
        echo too | push parts --id too --after never; bts tasks cancel parts never
        work parts -- sh -c 'echo $0 >> ran' {} > out; wc -l < ran; tail -n 1 ran; code bts tasks wait parts too 2>&1"#;
    let printed = "code 2\ncode 2\n1 task cancelled\n21\nlast
bts: task too failed: its dependency never was cancelled\ncode 1\n";
    step(&site, script, printed);
}

#[test]
fn shell_shows_queues_tasks_and_errors() {
    let site = Site::start();
    let script = r#"for id in bad good; do echo $id | push builds --id $id; done
        work builds --attempts 1 -- sh -c 'seq -f "$0: module %g" 999 >&2
            [ $0 = good ] || { printf "disk \033full" >&2; exit 1; }' {} > out 2> log; grep -c '^good: module' log
        bts tasks ls builds; bts tasks ls --json; bts tasks show builds good | tail -n 1
        bts tasks show builds bad | grep -E '^(state|attempts|worker|duration|error)' | cut -c 1-19 | sed 's/ *[0-9].*//'"#;
    let printed = r#"999
QUEUE   BLOCKED  SCHEDULED  WAITING  RUNNING  DONE  FAILED  CANCELLED  WORKERS
builds  0        0          0        0        1     1       0          0

FAILED  TASK   ERROR
bad     "bad"  exit code 1: disk \u{1b}full
{"queue":"builds","blocked":0,"scheduled":0,"waiting":0,"running":0,"done":1,"failed":1,"cancelled":0,"workers":0,"jobs":[]}
             good: module 999
state        failed
attempts
worker       alice@
duration
error        exit c
"#;
    step(&site, script, printed);
    let script = r#"for command in 'ls biulds' 'results biulds' 'show biulds bad' 'wait biulds bad' 'rm biulds bad' \
            'clear biulds' 'retry biulds' 'work biulds --until-empty -- cat' 'push biulds'; do
        echo x | bts tasks $command 2>&1 | grep -c 'did you mean "builds"'; done | uniq"#;
    step(&site, script, "1\n");
    let script = "code bts tasks retry builds good; code bts tasks cancel builds good; bts tasks retry builds
        code bts tasks rm builds good bad; code bts tasks wait builds good; bts tasks ls builds --state waiting";
    let printed = "0 tasks retried\ncode 1\n0 tasks cancelled\ncode 1\n1 task retried
1 task removed\ncode 1\ncode 2\nbad  \"bad\"\n";
    step(&site, script, printed);
    // The overview of a queue reads only its first tasks.
    let script = r#"seq 13 | push many --attempts 1
        start work many --claim-ttl 4 --grace 0 -- sh -c '[ $0 = 13 ] && echo busy >&2 && sleep 100' {}
        eventually 'bts tasks ls many | grep "\"13\" .*alice@.* busy"'; eventually 'counts many | grep "1 0 12 0 1$"'
        bts tasks ls many > shown; grep -c 'exit code' shown; grep -c ^alice@ shown; tail -n 1 shown; kill $w; wait $w"#;
    step(
        &site,
        script,
        "10\n1\nand 2 more; --state failed lists all\n",
    );
}

#[test]
fn shell_results_stay_in_the_queue() {
    let site = Site::start();
    let script = r#"echo 1 | push read --id a; work read -- cat > worked; bts tasks results read | true
        start results read --follow; eventually 'test -s out'; echo 2 | push read --id b; work read -- cat > worked
        eventually 'grep 2 out'; bts tasks results read | cmp - out; cat out; bts tasks results read -f | head -n 0"#;
    let printed = r#"{"id":"a","task":"1","result":"1\n"}
{"id":"b","task":"2","result":"2\n"}
"#;
    step(&site, script, printed);
    let script = "echo x | push none --keep-results 0; work none -- cat > out; code bts tasks wait none $(cat ids)
        echo x | push none; work none --keep-results 0 -- cat > out; bts tasks results none
        seq 40 | push few; start work few --results-max 5 -- true
        eventually 'counts few | grep -E \"few 0 0 0 0 1?[0-9] \"'";
    step(&site, script, "code 2\n");
    // Any client can write the tuple of a task.
    let script = r#"bts out '("task", 1, "forged", "../x", "waiting", "open", "claimable", false, x"", 0, "in", "", "", "{}", x"", false)'
        start work forged -- touch ran; eventually 'grep "removing invalid tasks.*malformed" log'; code test -e ran
        echo x | push "$(printf 'a\nb')"; bts tasks ls | grep -cF 'a\u{a}b'"#;
    step(&site, script, "code 1\n1\n");
}
