//! Records the operations of correct clients, with times and answers, for the checkers in
//! [`check`](crate::check).
//!
//! Programs see tuples, but the checkers need entries. So each tuple in these tests has its own
//! number in the second field.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;
use std::{env, fs, process};

use bts_core::ids::{PublicKey, Seq, Session, SpaceName, VersionId};
use bts_core::tuple::{Field, Tuple};

use crate::check::history::{Answer, Call, Effect, Moment, Operation, TupleVersion};
use crate::check::{self, CheckResult, lines};

/// The operations of all clients of a test.
#[derive(Debug)]
pub struct HistoryRecorder {
    space: SpaceName,
    began: Instant,
    lines: Mutex<Lines>,
}

#[derive(Debug, Default)]
struct Lines {
    numbers: u64,
    /// The number of each replacement, with that of the tuple that it replaced.
    replaced: BTreeMap<u64, u64>,
    operations: Vec<Line>,
}

/// An operation: client, request, start, end, and answer.
type Line = (String, Call, Moment, Option<Moment>, ClientResult);

/// The answer that a client received.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientResult {
    /// The tuple was written.
    Written,
    /// This tuple was read or taken.
    Found(Tuple),
    /// The first tuple was taken, and the second put in its place.
    Swapped(Tuple, Tuple),
    None,
    /// The client may have written this tuple.
    MaybeWritten(Tuple),
    /// The client may have taken this tuple, and put another in its place.
    MaybeTaken(Tuple, Option<Tuple>),
}

/// The checkers that accepted a history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CheckedBy {
    /// Both. The history is linearizable.
    Exact,
    /// Only the fast one. The history is too long for the exact one.
    Fast,
}

impl HistoryRecorder {
    pub fn new(space: &SpaceName) -> Self {
        Self {
            space: space.clone(),
            began: Instant::now(),
            lines: Mutex::default(),
        }
    }

    /// Returns the number for a new tuple.
    pub fn number(&self) -> u64 {
        let mut lines = self.lines();
        lines.numbers += 1;
        lines.numbers
    }

    /// Returns a tuple with this key and a new number.
    pub fn new_tuple(&self, key: &str) -> Tuple {
        Tuple(vec![key.into(), self.number().into()])
    }

    /// Returns the current time in the history.
    pub fn moment(&self) -> Moment {
        u64::try_from(self.began.elapsed().as_nanos()).unwrap_or(Moment::MAX)
    }

    /// Returns the number of operations that have ended.
    pub fn ended(&self) -> usize {
        self.lines().operations.len()
    }

    /// Returns the number of operations of this client that have ended.
    pub fn ended_by(&self, who: &str) -> usize {
        let lines = self.lines();
        lines.operations.iter().filter(|line| line.0 == who).count()
    }

    /// Notes an operation that ends now.
    pub fn note(&self, who: &str, call: Call, began: Moment, result: ClientResult) {
        let ended = Some(self.moment());
        self.write(who, call, began, ended, result);
    }

    /// Records an effect that a malicious or crashed client may have had, at any time after
    /// `began`.
    pub fn note_possible(&self, who: &str, began: Moment, result: ClientResult) {
        self.write(who, Call::Ghost, began, None, result);
    }

    /// Checks the history, and panics if there is a violation. If too many operations overlap for
    /// the exact checker, uses only the fast checker, and prints a note.
    pub fn check(&self) -> CheckedBy {
        self.try_check().unwrap_or_else(|why| panic!("{why}"))
    }

    /// Checks the history, and returns the violations as an error.
    pub fn try_check(&self) -> Result<CheckedBy, String> {
        let history = self.history();
        accept(&history, &check::check_history(&history))
    }

    /// Returns the numbers of the tuples that clients have written, and of those that they have
    /// taken, according to their answers.
    pub fn acknowledged(&self) -> (Vec<u64>, Vec<u64>) {
        let (mut written, mut taken) = (Vec::new(), Vec::new());
        for (_, call, _, _, result) in &self.lines().operations {
            match (call, result) {
                (Call::Out(tuple), ClientResult::Written) => written.push(number_of(tuple)),
                (Call::Take(_), ClientResult::Found(tuple)) => taken.push(number_of(tuple)),
                (_, ClientResult::Swapped(tuple, replacement)) => {
                    taken.push(number_of(tuple));
                    written.push(number_of(replacement));
                }
                _ => {}
            }
        }
        (written, taken)
    }

    fn write(
        &self,
        who: &str,
        call: Call,
        began: Moment,
        ended: Option<Moment>,
        result: ClientResult,
    ) {
        let mut lines = self.lines();
        if let ClientResult::Swapped(taken, replacement)
        | ClientResult::MaybeTaken(taken, Some(replacement)) = &result
        {
            lines
                .replaced
                .insert(number_of(replacement), number_of(taken));
        }
        lines
            .operations
            .push((who.to_owned(), call, began, ended, result));
    }

    fn history(&self) -> Vec<Operation> {
        let lines = self.lines();
        let taken = lines.surely_taken();
        let found =
            |tuple: &Tuple| TupleVersion::new(self.id_of(&lines, number_of(tuple)), tuple.clone());
        // If a client certainly took a tuple, no other client can have taken it. So the checker
        // need not consider such takes.
        let is_possible = |result: &ClientResult| match result {
            ClientResult::MaybeTaken(tuple, _) => !taken.contains(&number_of(tuple)),
            _ => true,
        };
        let possible = lines
            .operations
            .iter()
            .filter(|(_, _, _, _, result)| is_possible(result));
        let operations = possible.map(|(who, call, started, ended, result)| {
            let answer = match (result, call) {
                (ClientResult::Written, Call::Out(tuple)) => Answer::Written(found(tuple).id),
                (ClientResult::Written, _) => Answer::Nothing,
                (ClientResult::Found(tuple), _) => Answer::Found(found(tuple)),
                (ClientResult::Swapped(taken, replacement), _) => {
                    Answer::Swapped(found(taken), vec![found(replacement)])
                }
                (ClientResult::None, _) => Answer::None,
                (ClientResult::MaybeWritten(tuple), _) => {
                    Answer::Open(vec![Effect::Write(found(tuple))])
                }
                (ClientResult::MaybeTaken(taken, replacement), _) => {
                    let puts = replacement.iter().map(found).collect();
                    Answer::Open(vec![Effect::Replace(found(taken), puts)])
                }
            };
            Operation {
                who: who.clone(),
                session: 0,
                waits: false,
                space: self.space.clone(),
                call: call.clone(),
                started: *started,
                ended: *ended,
                answer,
                hidden: Vec::new(),
            }
        });
        operations.collect()
    }

    fn id_of(&self, lines: &Lines, number: u64) -> VersionId {
        let nobody = PublicKey([0; 32]);
        match lines.replaced.get(&number) {
            Some(taken) => self.id_of(lines, *taken).next(),
            None => VersionId::written(self.space.clone(), nobody, Session(0), Seq(number)),
        }
    }

    fn lines(&self) -> MutexGuard<'_, Lines> {
        self.lines.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Lines {
    /// Returns the numbers of the tuples that clients have surely taken.
    fn surely_taken(&self) -> BTreeSet<u64> {
        let taken = |(_, call, _, _, result): &Line| match (call, result) {
            (Call::Take(_), ClientResult::Found(tuple)) | (_, ClientResult::Swapped(tuple, _)) => {
                Some(number_of(tuple))
            }
            _ => None,
        };
        self.operations.iter().filter_map(taken).collect()
    }
}

/// Returns which checkers accepted the history, or the violations as an error.
fn accept(history: &[Operation], result: &CheckResult) -> Result<CheckedBy, String> {
    if !result.violations.is_empty() {
        let why = result.violations.join("\n");
        return Err(format!("{why}\n{}", keep(history)));
    }
    Ok(if result.undecided {
        let count = history.len();
        eprintln!("{count} operations, too many for the exact checker, pass the fast one");
        CheckedBy::Fast
    } else {
        CheckedBy::Exact
    })
}

/// Writes a history with violations to a file, and returns a sentence that names the file.
fn keep(history: &[Operation]) -> String {
    let thread = std::thread::current();
    let name = thread.name().unwrap_or("a test").to_owned();
    let file = format!(
        "bts-history-{}-{}.jsonl",
        process::id(),
        name.replace("::", "-")
    );
    let path = env::temp_dir().join(file);
    match fs::write(&path, lines::write(&name, history)) {
        Ok(()) => format!("the history is in {}", path.display()),
        Err(error) => format!("the history could not be kept: {error}"),
    }
}

/// Returns the number in the second field, or 0.
pub(crate) fn number_of(tuple: &Tuple) -> u64 {
    match tuple.fields().get(1) {
        Some(Field::Int(number)) => (*number).try_into().unwrap_or_default(),
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use bts_core::template::{Pattern, Template};

    use std::panic::{self, AssertUnwindSafe};

    use super::*;

    #[test]
    fn recorder_good_history_passes() {
        let recorder = recorder();
        out(&recorder, 1);
        take(&recorder, ClientResult::Swapped(tuple(1), tuple(2)));
        take(&recorder, ClientResult::Found(tuple(2)));
        take(&recorder, ClientResult::None);
        assert_eq!(recorder.check(), CheckedBy::Exact);
    }

    #[test]
    #[should_panic(expected = "taken twice")]
    fn recorder_tuple_taken_twice_is_seen() {
        let recorder = recorder();
        out(&recorder, 1);
        take(&recorder, ClientResult::Found(tuple(1)));
        take(&recorder, ClientResult::Found(tuple(1)));
        recorder.check();
    }

    #[test]
    #[should_panic(expected = "overlooked")]
    fn recorder_lost_replacement_is_seen() {
        let recorder = recorder();
        out(&recorder, 1);
        take(&recorder, ClientResult::Swapped(tuple(1), tuple(2)));
        take(&recorder, ClientResult::None);
        recorder.check();
    }

    #[test]
    #[should_panic(expected = "never written")]
    fn recorder_invented_tuple_is_seen() {
        let recorder = recorder();
        take(&recorder, ClientResult::Found(tuple(7)));
        recorder.check();
    }

    #[test]
    #[should_panic(expected = "never written")]
    fn recorder_rejects_a_replacement_without_its_take() {
        let recorder = recorder();
        out(&recorder, 1);
        let taken = ClientResult::MaybeTaken(tuple(1), Some(tuple(2)));
        recorder.note_possible("attacker", recorder.moment(), taken);
        take(&recorder, ClientResult::Found(tuple(2)));
        take(&recorder, ClientResult::Found(tuple(1)));
        recorder.check();
    }

    /// If clients do too much at once, the exact checker gives up. The test does not fail then.
    #[test]
    fn recorder_uses_the_fast_checker_under_high_concurrency() {
        let recorder = recorder();
        out(&recorder, 1);
        let gave_up = CheckResult {
            violations: Vec::new(),
            undecided: true,
        };
        assert_eq!(accept(&recorder.history(), &gave_up), Ok(CheckedBy::Fast));
    }

    #[test]
    fn recorder_of_a_failure_can_be_checked_again() {
        let recorder = recorder();
        out(&recorder, 1);
        take(&recorder, ClientResult::None);
        let failed = panic::catch_unwind(AssertUnwindSafe(|| recorder.check()));
        let why = failed.expect_err("an entry was overlooked");
        let why = why.downcast_ref::<String>().expect("a text");
        let (_, path) = why.rsplit_once("the history is in ").expect("a path");
        let kept = lines::read(&fs::read_to_string(path).expect("it exists"));
        fs::remove_file(path).expect("it exists");
        let [(_, history)] = kept
            .expect("a file of lines")
            .try_into()
            .expect("one history");
        assert_eq!(history, recorder.history());
    }

    #[test]
    fn recorder_suspected_operation_may_or_may_not_take_effect() {
        for result in [ClientResult::Found(tuple(1)), ClientResult::None] {
            let recorder = recorder();
            out(&recorder, 1);
            let taken = ClientResult::MaybeTaken(tuple(1), None);
            recorder.note_possible("attacker", recorder.moment(), taken);
            take(&recorder, result);
            recorder.check();
        }
    }

    fn recorder() -> HistoryRecorder {
        HistoryRecorder::new(&SpaceName::new("jobs").expect("a valid name"))
    }

    fn tuple(number: u64) -> Tuple {
        Tuple(vec!["a".into(), number.into()])
    }

    fn out(recorder: &HistoryRecorder, number: u64) {
        recorder.note(
            "c1",
            Call::Out(tuple(number)),
            recorder.moment(),
            ClientResult::Written,
        );
    }

    fn take(recorder: &HistoryRecorder, result: ClientResult) {
        let all = Template::new(vec![Pattern::Any, Pattern::Any]);
        recorder.note("c2", Call::Take(all), recorder.moment(), result);
    }
}
