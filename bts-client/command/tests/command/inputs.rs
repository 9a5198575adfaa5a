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
fn waiting_commands_name_the_holder() {
    let site = Site::start();
    let script = r#"bob key set db old; bts key hold db new -- true 2> log & bts lock run a -- sh -c 'touch held; sleep 600' &
        eventually 'test -e held'; bts lock run a -- true 2> locked &
        eventually 'grep "waiting.*db.*bob" log && grep "waiting.*held by alice" locked'"#;
    step(&site, script, "");
}
