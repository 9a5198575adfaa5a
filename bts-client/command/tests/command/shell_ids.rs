//! An id belongs to its submitter.
#![cfg(target_os = "linux")]

use crate::shell_tasks::step;
use crate::site::Site;

#[test]
fn shell_id_names_a_task_of_the_caller_unless_it_names_the_submitter() {
    let site = Site::start();
    let script = r#"echo his | bob tasks push q --id a; echo only | bob tasks push q --id b
        for command in show wait logs cancel retry rm debug; do code bts tasks $command q b 2>> errors | tail -1; done
        echo x | code push q --after b 2>> errors; grep -c 'another client has the task bob/b' errors
        echo hers | bts tasks push q --id a; echo then | push q --id c --after bob/b; has q c 'after *bob/b'
        echo x | code push q --id bob/a 2> errors
        work q -- cat > worked; bts tasks wait q a bob/a c; bob tasks wait q a alice/a
        bts tasks results q --trust bob | cut -d'"' -f4 | sort | xargs; bts tasks rm q a; bts tasks wait q bob/a"#;
    let printed = format!(
        "a\nb\n{}8\na\ncode 2\nhers\nhis\nthen\nhis\nhers\na bob/a bob/b c\n1 task removed\nhis\n",
        "code 2\n".repeat(8)
    );
    step(&site, script, &printed);
    let script = r#"again() { echo $1 | code push ids --id a --file d $2 2> log; }; mkdir d; touch d/x d/y
        again 1; again 1; again 2; again 1 --return=out; rm d/y; again 1; echo new > d/y; again 1; grep -c 'd/y.* changed' log"#;
    let printed = "code 0\ncode 0\ncode 2\ncode 2\ncode 2\ncode 2\n1\n";
    step(&site, script, printed);
}

#[test]
fn shell_debug_runs_no_input_of_a_stranger_who_is_not_trusted() {
    let site = Site::start();
    let script = r#"printf 'mine\nbob/x\n' | code bts tasks map q --job j --attempts 1 -- false 2> errors
        for id in mine x y; do echo "foreign $id" | bob tasks push q --id $id > ids; done
        echo other | bob tasks push q --attempts 1 > ids; work q -- false > worked 2> errors
        debug() { code bts tasks debug q "$@" -- cat 2> errors; }
        debug mine; debug bob/x; debug bob/x --trust bob; debug other; debug other --trust bob; debug bob/y; debug bob/y --trust bob"#;
    let printed = "code 1\nmine\ncode 0\nbob/x\ncode 0\nbob/x\ncode 0\ncode 2\ncode 2\ncode 2\nforeign y\ncode 0\n";
    step(&site, script, printed);
}
