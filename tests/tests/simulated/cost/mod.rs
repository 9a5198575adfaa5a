//! Checks what each operation costs: messages, bytes, signatures, records and syncs. These counts
//! are the same on every machine. If you lower one, also lower its bound here and in the table of
//! docs/performance.md.

mod count;
mod overload;
mod ranks;
mod signatures;
mod votes;

use bts_core::client::{Op, Outcome, TakeCallback};
use bts_core::content::NewTuple;
use bts_core::ids::SpaceName;
use bts_core::template::{Pattern, Template};
use bts_core::tuple::{Field, FieldType, Tuple};
use clap::ValueEnum;

use count::{Count, Counted};

/// Number of operations of each kind. It is large enough that rare background work does not matter.
const OPERATIONS: u64 = 64;

fn space() -> SpaceName {
    SpaceName::new("jobs").expect("a valid name")
}

/// Returns a tuple of about 64 encoded bytes.
fn tuple(number: u64) -> Tuple {
    Tuple(vec!["job".into(), number.into(), Field::Bytes(vec![7; 50])])
}

fn the_one(number: u64) -> Template {
    template(Pattern::Exact(number.into()))
}

fn any() -> Template {
    template(Pattern::Typed(FieldType::Uint))
}

fn template(number: Pattern) -> Template {
    Template::new(vec![
        Pattern::Exact("job".into()),
        number,
        Pattern::Typed(FieldType::Bytes),
    ])
}

fn out(number: u64) -> Op {
    Op::Out {
        space: space(),
        new: NewTuple::from(tuple(number)),
    }
}

fn rdp(template: Template) -> Op {
    let (space, wait) = (space(), false);
    Op::Read {
        space,
        template,
        wait,
    }
}

fn take(template: Template, wait: bool) -> Op {
    let space = space();
    Op::Take {
        space,
        template,
        wait,
        with: TakeCallback::any(),
    }
}

fn swapp(number: u64) -> Op {
    Op::Take {
        space: space(),
        template: any(),
        wait: false,
        with: TakeCallback::Swap(Box::new(move |_| Some(tuple(number).into()))),
    }
}

fn write_all(cluster: &mut Counted) {
    one_by_one(cluster, 0, out, is_written);
}

/// Creates a cluster that holds [`OPERATIONS`] tuples.
fn filled() -> Counted {
    let mut cluster = cluster();
    write_all(&mut cluster);
    cluster
}

/// Creates four replicas, one of which may be faulty, and two clients.
fn cluster() -> Counted {
    Counted::new(4, 1, 2)
}

/// Counts what `work` costs per operation. Fails if a count is above its bound, or more than 20%
/// below a bound of 1 or more. The bounds are in the order of [`Count`].
fn check(what: &str, mut cluster: Counted, bounds: [f64; 10], work: impl FnOnce(&mut Counted)) {
    let found = cluster.per_op(OPERATIONS, work);
    println!("{what}: {found}");
    for ((name, found), bound) in Count::value_variants().iter().zip(found.0).zip(bounds) {
        let found_it = format!("{what}: {found:.2} {name:?} per operation");
        assert!(found <= bound, "{found_it}, at most {bound}");
        assert!(
            found >= 0.8 * bound || bound < 1.0,
            "{found_it}: lower the bound {bound}, here and in docs/performance.md"
        );
    }
}

/// Runs [`OPERATIONS`] operations of a client, one after the other.
fn one_by_one(
    cluster: &mut Counted,
    client: usize,
    operation: impl Fn(u64) -> Op,
    is_right: impl Fn(&Outcome) -> bool,
) {
    for number in 0..OPERATIONS {
        let outcome = cluster.run(client, operation(number));
        assert!(is_right(&outcome), "{outcome:?}");
    }
}

/// Runs [`OPERATIONS`] operations of a client at once.
fn all_at_once(
    cluster: &mut Counted,
    client: usize,
    operation: impl Fn(u64) -> Op,
    is_right: impl Fn(&Outcome) -> bool,
) {
    let begun: Vec<_> = (0..OPERATIONS)
        .map(|number| cluster.begin(client, operation(number)))
        .collect();
    for handle in begun {
        let outcome = cluster.end(handle);
        assert!(is_right(&outcome), "{outcome:?}");
    }
}

fn is_written(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Written(..))
}

fn is_found(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Found(_))
}

fn is_taken(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Taken(..))
}

#[test]
fn cost_of_out() {
    let bounds = [2.0, 4.0, 4.0, 0.0, 840.0, 1.0, 4.0, 0.0, 4.0, 4.0];
    check("out", cluster(), bounds, write_all);
}

#[test]
fn cost_of_rdp_that_finds() {
    let bounds = [2.0, 4.4, 4.4, 0.0, 930.0, 0.0, 0.0, 0.4, 0.0, 0.0];
    check("rdp that finds", filled(), bounds, |cluster| {
        one_by_one(cluster, 1, |number| rdp(the_one(number)), is_found);
    });
}

#[test]
fn cost_of_rdp_that_finds_nothing() {
    let bounds = [4.0, 7.0, 7.0, 0.0, 210.0, 0.0, 0.0, 0.0, 0.0, 0.0];
    check("rdp that finds nothing", filled(), bounds, |cluster| {
        let absent = |number| rdp(the_one(1_000_000 + number));
        one_by_one(cluster, 1, absent, |outcome| *outcome == Outcome::None);
    });
}

#[test]
fn cost_of_many_outs_at_once() {
    let bounds = [0.1, 4.0, 4.0, 0.0, 840.0, 1.0, 4.0, 0.0, 4.0, 0.1];
    check("many outs at once", cluster(), bounds, |cluster| {
        all_at_once(cluster, 0, out, is_written);
    });
}

/// R-4.2e: all reads but the first few go to a quorum only.
#[test]
fn cost_of_many_rdps_at_once() {
    let bounds = [0.1, 3.1, 3.1, 0.0, 680.0, 0.0, 0.0, 0.1, 0.0, 0.0];
    check("many rdps at once", filled(), bounds, |cluster| {
        all_at_once(cluster, 1, |number| rdp(the_one(number)), is_found);
    });
}

#[test]
fn cost_of_many_inps_at_once() {
    let bounds = [0.1, 8.3, 8.3, 0.4, 3750.0, 1.1, 4.2, 0.3, 8.0, 0.2];
    check("many inps at once", filled(), bounds, |cluster| {
        all_at_once(cluster, 1, |number| take(the_one(number), false), is_taken);
    });
}

/// Each take has its own template, so the client cannot prefetch candidates.
#[test]
fn cost_of_inp_of_a_known_tuple() {
    let bounds = [4.0, 8.4, 8.4, 0.8, 3800.0, 1.2, 4.6, 0.4, 8.1, 4.3];
    check("inp of a known tuple", filled(), bounds, |cluster| {
        one_by_one(cluster, 1, |number| take(the_one(number), false), is_taken);
    });
}

/// R-4.3c: the client asks for the next entry during each take.
#[test]
fn cost_of_inp_in_a_loop() {
    let bounds = [2.1, 4.8, 4.8, 0.8, 3700.0, 1.2, 4.6, 0.3, 8.1, 4.3];
    check("inp in a loop", filled(), bounds, |cluster| {
        one_by_one(cluster, 1, |_| take(any(), false), is_taken);
    });
}

#[test]
fn cost_of_swap_in_a_loop() {
    let bounds = [3.1, 4.1, 4.1, 12.4, 3800.0, 5.0, 16.0, 0.1, 8.0, 4.1];
    let mut cluster = cluster();
    cluster.run(0, out(0));
    check("swap in a loop", cluster, bounds, |cluster| {
        one_by_one(cluster, 1, swapp, |outcome| {
            matches!(outcome, Outcome::Swapped(..))
        });
    });
}

/// An `in` waits, and an `out` writes a match.
#[test]
fn cost_of_hand_off() {
    let bounds = [4.0, 12.2, 16.1, 3.8, 4600.0, 3.0, 11.0, 0.1, 12.2, 9.2];
    check("hand-off", cluster(), bounds, |cluster| {
        for number in 0..OPERATIONS {
            let waiting = cluster.begin(1, take(any(), true));
            // Let the `in` reach all replicas before the tuple is written.
            cluster.pass(bts_core::time::Span::from_millis(1));
            let written = cluster.run(0, out(number));
            assert!(is_written(&written), "{written:?}");
            let taken = cluster.end(waiting);
            assert!(is_taken(&taken), "{taken:?}");
        }
    });
}
