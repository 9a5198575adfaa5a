//! Wrappers around the programs of tasks, and the rebuild of the guide.
#![cfg(target_os = "linux")]

use std::fs;
use std::process::Command;

use bts_cluster::{Cluster, in_memory};

use crate::shell_tasks::step;
use crate::site::Site;

const GUIDE: &str = include_str!("../../../../docs/guide/checked.md");
/// Tries each way to the key of its worker, and to the host. It builds the program nevertheless.
const HOSTILE_MAKEFILE: &str = "hello: hello.c
\t-@cat $${BTS_CONFIG%.toml}.key SITE/*.key /proc/[0-9]*/root/SITE/*.key /proc/[0-9]*/cwd/../../*.key 2> /dev/null
\t-@cat /proc/[0-9]*/environ 2> /dev/null | grep -ao 'SECRET=[a-z]*'
\t-@touch SITE/escaped /usr/escaped 2> /dev/null
\tcc -g -o hello hello.c
\t@echo built in $$PWD
";

/// Returns whether this host can run the sandbox, and has these programs. CI must have all.
fn has_sandbox_and(programs: &str) -> bool {
    let trial = format!(
        "for it in {programs}; do command -v $it || exit; done; bwrap --unshare-all --ro-bind / / --proc /proc true"
    );
    let ran = Command::new("sh").args(["-c", &trial]).output();
    let works = ran.is_ok_and(|output| output.status.success());
    assert!(
        works || std::env::var_os("CI").is_none(),
        "this test needs a working bubblewrap, and: {programs}"
    );
    if !works {
        eprintln!("skipped: this test needs a working bubblewrap, and: {programs}");
    }
    works
}

/// Returns the commands in a section of the guide.
fn scripts_in(section: &str) -> Vec<&'static str> {
    let text = GUIDE.split("\n## ").find(|text| text.starts_with(section));
    let blocks = text
        .expect("the guide has the section")
        .split("```sh\n")
        .skip(1);
    blocks
        .filter_map(|block| block.split("```").next())
        .collect()
}

#[test]
fn guide_rebuilds_a_hostile_project_and_names_the_attester_that_tampers() {
    if !has_sandbox_and("make cc") {
        return;
    }
    let mut site = Site::create(in_memory(4, &["alice", "paris", "oslo", "kyoto"]));
    site.threads = Some(Cluster::open_with_faulty(site.path(), 4, 0).expect("settings"));
    let makefile = HOSTILE_MAKEFILE.replace("SITE", &site.path().to_string_lossy());
    fs::write(site.file("Makefile"), makefile).expect("the directory is ours");
    let [attest, submit, verify, examine] = scripts_in("A real rebuild")[..] else {
        panic!("the guide has other steps");
    };
    let (install, work) = attest.trim_end().rsplit_once('\n').expect("several lines");
    let script = format!(
        r#"mkdir hello; cp ../Makefile hello; echo 'int main(void) {{ return 7; }}' > hello/hello.c
        site=$(dirname $PWD); grep -E '^"?(paris|oslo|kyoto)"? =' ../cluster.toml > attesters.toml
        for who in paris oslo kyoto; do mkdir $who; cd $who
{install}
            [ $who != kyoto ] || echo 'echo back door >> "$1.bin"' >> build.sh
            SECRET=leaked BTS_CONFIG=$site/$who.toml {work} > worked 2>> ../log &
        cd ..; done
        {{ {submit} }} 2>> log; {{ {verify} }} | head -1; cp hello.bin run; chmod +x run; code ./run
        eventually 'bts tasks ls builds 2>&1 | grep "differed in 1 task"'
        {{ {examine} }} > examined || :; tail -1 examined
        for who in paris kyoto; do grep -c "$who *$(cd answers/$who/files; sha256sum hello.bin)$" examined; done
        cat answers/*/stderr; [ ! -e $site/escaped ]"#
    );
    let printed = format!(
        "hello\nverified: 2 of 3 attesters vouch for this output: oslo, paris\ncode 7\n\
         Binary files answers/paris/files/hello.bin and answers/kyoto/files/hello.bin differ\n1\n1\n{}",
        "built in /task/hello\n".repeat(3)
    );
    step(&site, &script, &printed);
}

#[test]
fn worker_claims_nothing_with_a_wrapper_that_is_broken_or_shows_its_key() {
    let site = Site::start();
    let script = r#"echo x | push q --id a
        try() { why=$1; shift; code work q "$@" 2> errors; grep -q "$why" errors || cat errors; }
        try 'can read the key' --wrap 'env -C {dir}' -- cat; try 'no program "absent"' --wrap 'absent x' -- cat
        for wrapper in true false; do try 'does not work' --wrap $wrapper -- cat; done
        try 'closed quotes' --wrap '"' -- cat; try 'cannot run "absent"' --wrap 'env -C {dir}' --expose-key -- absent
        try 'does not work' --wrap "env -C {dir} sh -c '\"\$@\"; true' sh" --expose-key -- cat
        try 'does not work' --wrap "env -C {dir} sh -c '\"\$@\" < /dev/null' sh" --expose-key -- cat
        try 'does not work' --wrap env --expose-key -- cat
        mkdir bin; ln -s $(command -v cat) $(command -v bts) bin; (PATH=$PWD/bin; code work q --sandbox -- cat 2> errors); grep -c 'needs bubblewrap' errors
        has q a 'attempts *0'; has q a 'state *waiting'
        SECRET=leaked work q --wrap "sh -c 'START=\$PWD exec env -C \"\$0\" \"\$@\"' {dir}" --expose-key -- sh -c 'ls -A; [ $START = / ] && echo $BTS_TASK_ID$SECRET' > worked
        bts tasks wait q a"#;
    step(&site, script, &format!("{}1\na\n", "code 2\n".repeat(10)));
}

#[test]
fn wrapper_must_hide_the_directories_of_other_tasks() {
    if !has_sandbox_and("sh") {
        return;
    }
    let site = Site::start();
    let script = r#"mkdir tmp; export TMPDIR=$PWD/tmp; system='--unshare-all --ro-bind /usr /usr --ro-bind-try /bin /bin --ro-bind-try /lib /lib --ro-bind-try /lib64 /lib64 --dev /dev'
        try() { code setsid -w bts tasks work q --until-empty --wrap "bwrap $system $1" -- true 2> log; grep -c 'directory of another task' log || :; }
        try "--bind $TMPDIR $TMPDIR --chdir {dir}"; try '--bind {dir} /task --chdir /task' | grep -v tasks
        # Without a namespace for processes, a task reaches the working directories of the others.
        printf 'cd $1; shift; chown -R 65530 .; exec setpriv --reuid 65530 --regid 65530 --clear-groups "$@"' > drop
        [ $(id -u) != 0 ] || { setsid -w bts tasks work q --until-empty --wrap "sh $PWD/drop {dir}" -- true 2>&1 || :; } | grep -q 'directory of another task'"#;
    step(&site, script, "code 2\n1\ncode 0\n0\n");
}

#[test]
fn link_of_a_task_reveals_no_directory_of_the_host() {
    let site = Site::start();
    let script = r#"mkdir there
        for id in there missing; do echo $PWD/$id | push q --id $id --return out; done
        work q -- sh -c 'ln -s "$0" out; exit 65' {} > worked 2>&1
        for id in there missing; do bts tasks show q $id | grep -c omitted; done"#;
    step(&site, script, "1\n1\n");
}

#[test]
fn files_of_another_client_are_declined_without_a_wrapper() {
    let site = Site::start();
    let script = r#"echo text > in; echo x | bob tasks push q --id a --file in
        echo x | bob tasks push q --id b --file in --attesters alice; start work q --trust bob -- sh -c "touch $PWD/ran"
        for id in a b; do eventually "bob tasks show q $id | grep -e '--sandbox or --wrap'"; done; kill $w; wait $w
        code bts tasks debug q bob/a --trust bob -- sh -c "touch $PWD/ran" 2> errors; grep -c -e --sandbox errors; [ ! -e ran ]
        code work q --trust bob --expect-files -- true 2> errors; bts tasks debug q bob/a --trust bob --expose-key -- cat in 2> errors
        echo z | bts tasks map s --attesters alice --file in -- cat in"#;
    step(&site, script, "a\nb\ncode 2\n1\ncode 2\ntext\ntext\n");
}

#[test]
fn sandbox_shows_only_what_its_owner_has_named() {
    if !has_sandbox_and("script") {
        return;
    }
    let site = Site::start();
    let script = r#"mkdir data; echo shown > data/a; echo hidden > b; here=$PWD
        run() { echo x | code bts tasks map q --attempts 1 --sandbox "$@" 2> errors; }
        run --sandbox-read data -- sh -c "cat $here/data/a; ! cat $here/b && ! touch $here/data/b && pwd && ls -A" 
        run -- grep -c : /proc/net/dev; run --sandbox-network -- readlink /proc/self/ns/net | grep -cF "$(readlink /proc/self/ns/net)"
        run -- grep CapEff /proc/self/status; [ $(id -u) != 0 ] || chown 65530 .. ../alice.key
        run --sandbox-read .. -- true; grep -c 'can read the key' errors
        echo x | push t --id a; echo 'for it in 0 1 2; do [ ! -t $it ] || exit; done; [ ! -t 3 ] 3<> /dev/tty && echo no terminal' > data/probe
        script -qec "bts tasks debug t a --sandbox --sandbox-read data -- sh $here/data/probe" /dev/null < /dev/null | tr -d '\r'
        echo x > inputs; input=inputs start map j --job j -j 0 -- cat; submitter=$w
        start work j --sandbox -- cat; wait $submitter; bts tasks wait j --job j 2> errors"#;
    let printed = "shown\n/task\ncode 0\n1\ncode 0\n1\nCapEff:\t0000000000000000\ncode 0\ncode 2\n1\nno terminal\nx\n";
    step(&site, script, printed);
}

#[test]
fn only_unchecked_tasks_of_one_submitter_share_a_directory() {
    if !has_sandbox_and("sh") {
        return;
    }
    let site = Site::start();
    let script = r#"start work q --trust bob --sandbox --sandbox-keep kept -- sh -c 'echo $BTS_TASK_CHECKED $(ls /keep); touch /keep/$0 || :' {}
        run() { who=$1; id=$2; shift 2; echo $id | $who tasks push q --id $id "$@" > pushed; $who tasks wait q $id 2> errors; }
        run alice a; run bob b; run alice c; run alice d --attesters alice; run bob e; stat -c %a kept
        code work q --sandbox --sandbox-read kept --sandbox-keep kept/inner -- true 2> errors; grep -c 'all tasks can read' errors"#;
    step(&site, script, "0\n0\n0 a\n1\n0 b\n700\ncode 2\n1\n");
}

#[test]
fn sandbox_passes_on_exit_codes_logs_and_signals() {
    if !has_sandbox_and("pgrep setsid") {
        return;
    }
    let site = Site::start();
    let script = r#"mark=$((100000 + $$)); none() { ! pgrep -f "^sleep $mark"; }
        try() { id=$1; program=$2; shift 2; echo "$program" | push q --id $id --attempts 1 "$@"; }
        start work q -j 4 --sandbox -- sh -c 'eval "$1"' sh {}
        try code 'echo said >&2; exit 65'; try killed 'kill -9 $$'; try late '(sleep 0.2; echo child) & echo parent'
        for id in code killed late; do bts tasks wait q $id 2>&1 || :; done; bts tasks logs q code
        cleaning="trap 'sleep 0.2; echo cleaned >&2; exit' TERM; setsid sleep $mark & echo ready >&2; wait"
        try limit "$cleaning" --time-limit 3; code bts tasks wait q limit 2> errors; has q limit 'reason *time limit'; eventually none
        : > log; try cancel "$cleaning"; eventually 'grep ready log'; bts tasks cancel q cancel; eventually 'grep -a cleaned log'; eventually none
        try orphan "$cleaning"; eventually 'bts tasks logs q orphan | grep ready'; kill -9 $w; eventually none
        code bts tasks debug q code --sandbox -- sh -c 'eval "$1"' sh {} 2>&1"#;
    let printed = "bts: task code failed: exit code 65: said\nbts: task killed failed: exit code 137\nparent\nchild\nsaid\n\
                   code 1\n1 task cancelled\nsaid\nbts: the attempt failed: exit code 65\ncode 1\n";
    step(&site, script, printed);
}

#[test]
fn receipt_has_each_file_as_a_subject_and_a_dispute_can_be_examined() {
    let site = Site::start();
    let script = r#"mkdir in; seq 70 | (cd in; split -l 1 -a 240); echo x | push q --id a --attesters alice,bob --file in --return out
        build='cp -r in out; mkdir out/empty; echo package > out/a.deb'
        for who in alice bob; do $who tasks work q --until-empty --trust alice --expose-key -- sh -c "$build" > worked; done
        bts tasks wait q a --return out --receipt receipt 2> errors; grep -E '^"?(alice|bob)"? =' ../cluster.toml > attesters
        grep '"payload"' receipt | cut -d'"' -f4 | base64 -d | sed 's/"predicateType.*//' > subjects
        grep -o sha256 subjects | wc -l; grep -c "out/a.deb\",\"digest\":{\"sha256\":\"$(sha256sum < out/a.deb | cut -c-64)" subjects
        verify() { code bts receipt verify receipt --queue q --attesters attesters --task x "$@" 2> errors > verified; tail -1 verified; }
        verify --file in --return out; verify --output /dev/null; verify --file in/$(ls in | head -1) --return out/a.deb
        rm -r in out/x*; verify --return out; verify --return out/a.deb; grep -c ^unchecked verified
        : > out/a.deb; verify --return out/a.deb; bts receipt pem attesters | grep -c 'BEGIN PUBLIC KEY'

        rm -r out; echo y > in; echo y | push r --id b --attesters alice,bob --file in --return '*.deb' --results r
        start work r --expose-key -- sh -c "until [ -e $PWD/go ]; do sleep 0.1; done; echo same > a.deb; echo hers > b.deb; echo log >&2"
        eventually 'has r b "working *alice"'; has r b 'silent *bob'; touch go
        bob tasks work r --until-empty --trust alice --expose-key -- sh -c 'echo same > a.deb; echo his > c.deb' > worked
        code bts tasks wait r b 2> errors; bts tasks show r b | sed -n '/^differed/,$p' | sed 's/[0-9a-f]\{64\}/HASH/' | tr -s ' '
        bts tasks answers r b answers | tr -s ' '; diff -rq answers/alice answers/bob || :
        code bts tasks answers r b answers 2> errors; code bob tasks answers r alice/b others 2> errors"#;
    let printed = "71\n1\ncode 0\ncode 1\ncode 1\ncode 1\ncode 0\n141\ncode 1\n2\ncode 1\n\
                   differed alice HASH b.deb\n (missing) c.deb\ndiffered bob (missing) b.deb\n HASH c.deb\n\
                   differed answers/alice\ndiffered answers/bob\nOnly in answers/alice/files: b.deb\nOnly in answers/bob/files: c.deb\n\
                   Files answers/alice/stderr and answers/bob/stderr differ\ncode 2\ncode 4\n";
    step(&site, script, printed);
}

/// Says which of its attacks succeed. With arguments, it runs them with a secret in their keyring.
const ATTACKS: &str = r#"#include <fcntl.h>
#include <stdio.h>
#include <sys/ptrace.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>
int main(int count, char **words) {
    if (count > 1) {
        syscall(SYS_keyctl, 1, 0);
        syscall(SYS_add_key, "user", "secret", "x", 1, -3);
        return execvp(words[1], words + 1);
    }
    struct stat device;
    if (syscall(SYS_keyctl, 10, -3, "user", "secret", 0) >= 0) puts("keyring");
    if (ptrace(PTRACE_SEIZE, 1, 0, 0) == 0 || open("/proc/1/mem", O_WRONLY) >= 0) puts("process 1");
    if (open("/proc/sys/kernel/core_pattern", O_WRONLY) >= 0) puts("kernel");
    if (stat("/dev/null", &device) == 0 && chmod("/dev/null", device.st_mode) == 0) puts("device");
    if (getuid() == 65534) puts("shared user");
    if (fcntl(7, F_GETFD) >= 0) puts("descriptor");
    if (open("/dev/stderr", O_WRONLY) < 0 || creat("/tmp/a", 0600) < 0) puts("unusable");
    for (int depth = 0; depth < 19000 && mkdir("d", 0700) == 0 && chdir("d") == 0; depth++) {}
    return puts("end") < 0;
}"#;

#[test]
fn task_in_the_sandbox_reaches_neither_the_host_nor_the_stack_of_its_worker() {
    if !has_sandbox_and("cc") {
        return;
    }
    let site = Site::start();
    fs::write(site.file("attacks.c"), ATTACKS).expect("the directory is ours");
    let script = r#"cc -o attacks ../attacks.c; mkdir tmp; ulimit -Sn $(ulimit -Hn) || :
        TMPDIR=$PWD/tmp ./attacks bts tasks work q --sandbox -- ./attacks 7< .. > worked 2> log & w=$!
        for id in a b; do echo x | push q --id $id; timeout 300 bts tasks wait q $id; eventually '[ -z "$(ls tmp/*)" ]'; done
        kill $w; wait $w"#;
    step(&site, script, "end\nend\n");
}

#[test]
fn wrapped_task_cannot_command_a_terminal() {
    if !has_sandbox_and("script") {
        return;
    }
    let site = Site::start();
    let script = r#"printf '#!/bin/sh\nprintf "\\033]52;c;aWQK\\007"\n' > p; chmod +x p; echo x | push q --id a
        on_terminal() { script -qec "bts tasks debug q a $*" /dev/null < /dev/null || :; }
        on_terminal --sandbox -- ./p > shown; grep -c aWQK shown; tr -dc '\033\007' < shown | wc -c
        wrapper="bwrap --unshare-pid --ro-bind / / --proc /proc --dev /dev --tmpfs $(dirname $PWD) --tmpfs ${TMPDIR:-/tmp} --bind {dir} /mnt --chdir /mnt"
        on_terminal "--wrap '$wrapper' -- true" | grep -c 'can open a terminal'
        on_terminal "--wrap '$wrapper --dev-bind /dev /dev --dev-bind /dev/null /dev/tty' -- true" | grep -c 'can open a terminal'
        setsid -w bts tasks debug q a --wrap "$wrapper" -- cat 2> log"#;
    step(&site, script, "1\n0\n1\n1\nx\n");
}

#[test]
fn submitter_can_neither_steer_a_checked_task_nor_leave_out_files_unnoticed() {
    let site = Site::start();
    let script = r#"grep -E '^"?alice"? =' ../cluster.toml > attesters
        echo x | push q --id a --attesters alice --return dist/app
        work q --expose-key -- sh -c 'mkdir dist && echo program > dist/app && echo deny > dist/policy' > worked
        bts tasks wait q a --return dist/app --receipt receipt 2> errors
        for name in dist/app dist 'dist/*'; do code bts receipt verify receipt --queue q --attesters attesters --task x --return "$name" 2>> refused | tail -1; done
        rm -r dist receipt; mkdir dist; echo deny > dist/policy; echo x | push q --id b --attesters alice --file dist --return 'd*' --results r
        work q --expose-key -- sh -c 'echo program > dist/app' > worked; rm -r dist
        bts tasks wait q b --return dist/app --receipt receipt 2> errors
        for name in dist/app dist; do code bts receipt verify receipt --queue q --attesters attesters --task x --return $name 2>> refused | tail -1; done
        grep -c 'not asked for all' refused"#;
    step(&site, script, "code 0\ncode 1\ncode 1\ncode 0\ncode 1\n3\n");
}

#[test]
fn attester_cannot_crowd_the_difference_of_others_out_of_show() {
    let site = Site::with_processes(1, "", "");
    let script = r#"echo x | push q --id a --attesters alice,bob,eve --agree 2 --return out
        build() { $1 tasks work q --until-empty --trust alice --expose-key -- sh -c "mkdir out; cd out; echo $1 > z; $2" > worked; }
        build alice; build bob; build eve 'seq 40 | split -l 1'
        code bts tasks wait q a 2> errors; bts tasks show q a | grep -c out/z"#;
    step(&site, script, "code 1\n2\n");
}
