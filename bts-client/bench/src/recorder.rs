//! Records the operations of the benchmark's clients as a [history](crate::history).
//!
//! A history needs the ids of entries, but reads and takes return only tuples. So each tuple has a unique number, which identifies
//! its entry.

use std::collections::{HashMap, HashSet};
use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::path::Path;
use std::sync::{Mutex, PoisonError};
use std::time::Instant;

use crate::history::{Argument, Entry, HistoryLine, Op, OperationLine, Outcome, PossibleEffect};
use bts_client::{PublicKey, SpaceName, Tuple, VersionId};
use bts_core::ids::{Seq, Session};

use crate::tuples::number_of;

#[derive(Debug)]
pub(crate) struct HistoryRecorder {
    space: SpaceName,
    began: Instant,
    calls: Mutex<Vec<(Call, Instant)>>,
}

/// A finished operation.
#[derive(Debug)]
pub(crate) struct Call {
    pub(crate) client: usize,
    pub(crate) op: Op,
    pub(crate) arg: Argument,
    pub(crate) began: Instant,
    pub(crate) answer: Answer,
}

#[derive(Clone, Debug)]
pub(crate) enum Answer {
    Written(VersionId),
    Found(Tuple),
    /// The tuple that was taken, and its replacement.
    Swapped(Tuple, Tuple),
    Nothing,
    /// An error. The operation may have had an effect.
    Unknown,
}

impl HistoryRecorder {
    pub(crate) fn new(space: SpaceName) -> Self {
        Self {
            space,
            began: Instant::now(),
            calls: Mutex::default(),
        }
    }

    /// Adds an operation that ends now.
    pub(crate) fn record(&self, call: Call) {
        let mut calls = self.calls.lock().unwrap_or_else(PoisonError::into_inner);
        calls.push((call, Instant::now()));
    }

    pub(crate) fn write(&self, file: &Path) -> io::Result<()> {
        let mut file = BufWriter::new(File::create(file)?);
        writeln!(file, "{}", HistoryLine::Begin("bench".into()))?;
        let calls = self.calls.lock().unwrap_or_else(PoisonError::into_inner);
        let index = Index::new(&self.space, calls.iter().map(|(call, _)| call));
        for (call, ended) in calls.iter() {
            let line = self.line(&index, call, *ended);
            writeln!(file, "{}", HistoryLine::Operation(Box::new(line)))?;
        }
        file.flush()
    }

    fn line(&self, index: &Index<'_>, call: &Call, ended: Instant) -> OperationLine {
        let (outcome, entry) = match (&call.answer, &call.arg) {
            (Answer::Written(_), Argument::Tuple(tuple)) => (Outcome::Ok, Some(tuple)),
            (Answer::Found(tuple) | Answer::Swapped(tuple, _), _) => (Outcome::Ok, Some(tuple)),
            (Answer::Nothing, _) => (Outcome::None, None),
            (Answer::Written(_) | Answer::Unknown, _) => (Outcome::Unknown, None),
        };
        let replacement = match &call.answer {
            Answer::Swapped(_, replacement) => Some(replacement),
            _ => None,
        };
        let is_known = outcome != Outcome::Unknown;
        OperationLine {
            client: format!("client-{}", call.client),
            session: 0,
            space: self.space.to_string(),
            op: call.op,
            arg: call.arg.clone(),
            puts: replacement.map(|replacement| vec![replacement.clone()]),
            start_ns: self.ns(call.began),
            end_ns: is_known.then(|| self.ns(ended)),
            outcome,
            tuple: entry.cloned(),
            id: entry.map(|tuple| index.id_of(tuple)),
            new_ids: replacement
                .into_iter()
                .map(|replacement| index.id_of(replacement))
                .collect(),
            listed: Vec::new(),
            may: match is_known {
                true => Vec::new(),
                false => index.effects(&call.arg),
            },
            hidden: Vec::new(),
        }
    }

    fn ns(&self, at: Instant) -> u64 {
        u64::try_from(at.saturating_duration_since(self.began).as_nanos()).unwrap_or(u64::MAX)
    }
}

/// The ids of entries by the numbers of their tuples, and the remaining tuples.
struct Index<'a> {
    space: &'a SpaceName,
    ids: HashMap<u64, VersionId>,
    /// Tuples that may still be present: no client reported that it took them.
    left: Vec<&'a Tuple>,
}

impl<'a> Index<'a> {
    fn new(space: &'a SpaceName, calls: impl Iterator<Item = &'a Call> + Clone) -> Self {
        let (mut ids, mut written, mut taken) = (HashMap::new(), Vec::new(), HashSet::new());
        let mut origins = HashMap::new();
        for call in calls {
            match (&call.answer, &call.arg) {
                (Answer::Written(id), Argument::Tuple(tuple)) => {
                    ids.insert(number(tuple), id.clone());
                    written.push(tuple);
                }
                (Answer::Unknown, Argument::Tuple(tuple)) => written.push(tuple),
                (Answer::Found(tuple), _) if matches!(call.op, Op::In | Op::Inp) => {
                    taken.insert(number(tuple));
                }
                (Answer::Swapped(from, to), _) => {
                    taken.insert(number(from));
                    written.push(to);
                    origins.insert(number(to), number(from));
                }
                _ => {}
            }
        }
        written.retain(|tuple| !taken.contains(&number(tuple)));
        let mut index = Self {
            space,
            ids,
            left: written,
        };
        for replacement in origins.keys() {
            index.follow(&origins, *replacement);
        }
        index
    }

    /// Assigns ids along the chain of swaps that led to `replacement`. `origins` maps each replacement to the tuple that it
    /// replaced.
    fn follow(&mut self, origins: &HashMap<u64, u64>, replacement: u64) {
        let mut line = vec![replacement];
        while let Some(last) = line.last().copied()
            && !self.ids.contains_key(&last)
            && let Some(origin) = origins.get(&last)
        {
            line.push(*origin);
        }
        let Some(mut id) = line.pop().map(|first| self.id_of_number(first)) else {
            return;
        };
        for number in line.into_iter().rev() {
            id = id.next();
            self.ids.insert(number, id.clone());
        }
    }

    fn id_of(&self, tuple: &Tuple) -> VersionId {
        self.id_of_number(number(tuple))
    }

    fn id_of_number(&self, number: u64) -> VersionId {
        let known = self.ids.get(&number).cloned();
        known.unwrap_or_else(|| self.placeholder_id(number))
    }

    /// Invents an id for an entry whose real id is unknown, because its `out` has failed.
    fn placeholder_id(&self, number: u64) -> VersionId {
        VersionId::written(
            self.space.clone(),
            PublicKey([0; 32]),
            Session(0),
            Seq(number),
        )
    }

    /// Returns the possible effects of an operation with this argument and an unknown outcome.
    fn effects(&self, arg: &Argument) -> Vec<PossibleEffect> {
        let entry = |tuple: &Tuple| Entry {
            id: self.id_of(tuple),
            tuple: tuple.clone(),
        };
        match arg {
            Argument::Tuple(tuple) => vec![PossibleEffect {
                takes: None,
                puts: vec![entry(tuple)],
            }],
            Argument::Template(template) => {
                let matching = self.left.iter().filter(|tuple| template.matches(tuple));
                let effect = |tuple: &&Tuple| PossibleEffect {
                    takes: Some(entry(tuple)),
                    puts: Vec::new(),
                };
                matching.map(effect).collect()
            }
            Argument::Nothing => Vec::new(),
        }
    }
}

/// Returns the number of a tuple. All tuples that clients find have one, because their templates match only tuples of the
/// benchmark.
fn number(tuple: &Tuple) -> u64 {
    number_of(tuple).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tuples::{Tag, any_of, tuple};

    fn call(op: Op, arg: Argument, answer: Answer) -> Call {
        Call {
            client: 1,
            op,
            arg,
            began: Instant::now(),
            answer,
        }
    }

    #[test]
    fn recorder_resolves_ids_and_lists_possible_effects() {
        let space = SpaceName::new("bench").expect("a good name");
        let recorder = HistoryRecorder::new(space.clone());
        let job = |number| tuple(Tag::Job, 0, number, 64);
        let jobs = || Argument::Template(any_of(Tag::Job, 0));
        let id = VersionId::written(space, PublicKey([1; 32]), Session(5), Seq(9));
        // A read may be recorded before the `out` of its tuple, and a swap before an earlier one of the same entry.
        recorder.record(call(Op::Rdp, jobs(), Answer::Found(job(7))));
        recorder.record(call(Op::Swap, jobs(), Answer::Swapped(job(8), job(9))));
        recorder.record(call(Op::Swap, jobs(), Answer::Swapped(job(7), job(8))));
        recorder.record(call(
            Op::Out,
            Argument::Tuple(job(7)),
            Answer::Written(id.clone()),
        ));
        recorder.record(call(Op::Inp, jobs(), Answer::Unknown));
        recorder.record(call(Op::Out, Argument::Tuple(job(1)), Answer::Unknown));
        let file = tempfile::NamedTempFile::new().expect("a temporary file");
        recorder.write(file.path()).expect("it can be written");
        let text = std::fs::read_to_string(file.path()).expect("it was just written");
        let lines: Vec<OperationLine> = text
            .lines()
            .filter_map(|line| match HistoryLine::parse(line).expect("a line") {
                HistoryLine::Begin(_) => None,
                HistoryLine::Operation(line) => Some(*line),
            })
            .collect();
        let (second, third) = (id.next(), id.at(2));
        assert_eq!(lines[0].id.as_ref(), Some(&id));
        assert_eq!(lines[1].id.as_ref(), Some(&second));
        assert_eq!(lines[1].new_ids, std::slice::from_ref(&third));
        assert_eq!(lines[2].new_ids, [second]);
        let taken = lines[4].may.iter().flat_map(|effect| &effect.takes);
        let taken: Vec<u64> = taken.map(|entry| number(&entry.tuple)).collect();
        assert_eq!(taken, [9, 1], "it cannot have taken what others took");
        assert_eq!(lines[4].end_ns, None);
        assert_eq!(lines[5].may[0].puts[0].tuple, job(1));
    }
}
