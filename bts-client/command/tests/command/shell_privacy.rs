//! What was private stays private, and housekeeping spares the work of other clients.
#![cfg(target_os = "linux")]

use crate::shell_tasks::step;
use crate::site::Site;

#[test]
fn shell_replacements_inherit_access_lists() {
    let site = Site::with_processes(1, "", "");
    let script = r#"bts out --readers bob --takers bob '("in", 1)' '("in", 2)' '("in", 3)' '("in", 4)' '("in", 5)'
        bob swap '("in", 1)' '("seen", $1)' > old
        bob claim '("in", 2)' -- sed s/in/seen/
        bob claim '("in", 3)' -- sed 's/in/seen/; p'
        bob swap --readers all '("in", 4)' '("shown", $1)' > old
        bob swap --readers all --takers all '("in", 5)' '("free", $1)' > old
        bts rd '("seen", 1)' 2>&1 > /dev/full | grep seen || :
        bts count '("seen", _)'; eve dump | sort; eve inp --up-to 9 '(_, _)'"#;
    let printed = "4\n(\"free\", 5)\n(\"shown\", 4)\n(\"free\", 5)\n";
    step(&site, script, printed);
    let script = "bts key set --takers bob k 1; bob key set k 2; bts counter add k; code eve key set k 0 2> log
        bts key set --takers all k 4; eve key set k 5
        bts key set --takers alice --ttl 500 own 1; bts key set own 2; code eve key set own 0 2> log";
    step(&site, script, "3\ncode 4\ncode 4\n");
}

#[test]
fn shell_task_with_named_workers_is_private() {
    let site = Site::with_processes(1, "", "");
    let script = r#"for judges in '--workers bob' '--attesters bob'; do
            echo secret | push private $judges; echo shared | push q $judges --readers eve; echo public | push q $judges --readers all
        done
        for who in bob eve ann; do echo $($who --raw dump | grep -o 'secret\|shared\|public' | sort -u); done"#;
    step(
        &site,
        script,
        "public secret shared\npublic shared\npublic\n",
    );
    // eve may not read the dependencies.
    let script = r#"for id in a b; do echo $id | push chain --id $id --workers bob --attempts 1; done
        echo c | push chain --id c --workers eve --after a --after b
        bts --config ../eve.toml tasks work chain -- cat > out 2> log &
        bob tasks work chain --until-empty -- grep b > out 2> log
        code bts tasks wait chain c 2> log
        bts tasks retry chain a > out; bts tasks retry chain c > out; eventually 'has chain c "state *blocked"'
        bob tasks work chain --idle-timeout 0.1 -- cat > out; bts tasks wait chain c"#;
    step(&site, script, "code 1\nc\n");
}

#[test]
fn shell_result_that_was_not_printed_stays_unread() {
    let site = Site::with_processes(1, "", "");
    let script = r#"seq 3 | push q; work q -- cat > out; echo 4 | bts tasks push q --id slow > out
        reports() { bts --raw dump | grep -c '^("task read"' || :; }
        code bts --timeout 1 tasks wait q slow $(cat ids) 2> log; bts tasks results q 2> log > /dev/full || :; reports
        bts tasks results q > out; bts tasks results q > out; reports"#;
    step(&site, script, "code 3\n0\n1\n");
}

#[test]
fn shell_outputs_of_private_files_are_private() {
    let site = Site::with_processes(1, "", "");
    let script = r#"umask 022; echo 1 > open; echo 2 > secret; chmod 600 secret
        printf 'open\nsecret\n' | bts tasks map q --file {} --return {}.copy --return {}.key -- sh -c '
            cat $1 > $1.copy; umask 077; echo 3 > $1.key' sh {}
        echo secret | bts tasks map q --file {} --results all -- cat {} > out
        stat -c %a open.copy open.key secret.copy all/secret/stdout
        mkdir -m 750 team; echo 4 > team/in
        echo x | bts tasks map q --file team --return a --return b -- sh -c 'echo 5 > a; mkdir -m 700 b; echo 6 > b/c'
        stat -c %a a b/c"#;
    step(&site, script, "644\n600\n600\n600\n640\n600\n");
}

#[test]
fn shell_housekeeping_spares_the_work_of_others() {
    let site = Site::with_processes(1, "", "");
    let script = r#"echo 1 | push q; echo 2 | bob tasks push q > out; bob tasks work q --until-empty -- cat > out
        bts out '("in", 1)' '("in", 2)'; bob out '("own", 1)'; bob counter add shared > out
        bob claim '("in", 1)' -- echo '("one", 1)'; bob claim '("in", 2)' -- printf '("two", 2)\n("two", 2)\n'
        bob tasks clear q 2> log; bob purge --mine
        bts tasks wait q $(cat ids); bts counter get shared; bts count '(_, _)'
        bob tasks clear q --all; bob purge --mine --all; bts count '(_, _)'"#;
    step(
        &site,
        script,
        "1 task removed\n1\n1\n1\n3\n1 task removed\n4\n0\n",
    );
    let script = r#"eve out '("in", 1)'; bts out '("in", 2)'
        bob claim '("in", 1)' -- echo '("by bob", 1)'; eve claim '("in", 2)' -- echo '("by eve", 2)'
        ann cluster change --remove eve --drop client/eve > out 2>&1; bts rdp --all '(_, _)'"#;
    step(&site, script, "(\"by bob\", 1)\n");
}
