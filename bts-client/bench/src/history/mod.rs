//! Histories: the operations of clients, with times and results, as JSON lines. `bts bench --history FILE` and `sim --history FILE`
//! write them, and `check-history FILE` checks them. The line `{"history":"seed 17","format":1}` starts a history, and its
//! operations follow in any order.
//!
//! ```
//! use bts_bench::history::HistoryLine;
//!
//! # fn main() -> Result<(), bts_bench::history::InvalidLine> {
//! let text = r#"{"client":"c1","session":1,"space":"jobs","op":"inp","arg":["a",{"type":"uint"}],"puts":null,"start_ns":5,"end_ns":9,"outcome":"none","tuple":null,"id":null,"new_ids":[]}"#;
//! let HistoryLine::Operation(line) = HistoryLine::parse(text)? else {
//!     panic!("a line of an operation");
//! };
//! assert_eq!(line.space, "jobs");
//! assert_eq!(HistoryLine::Operation(line).to_string(), text);
//! # Ok(())
//! # }
//! ```
//!
//! A history is correct if its operations can be ordered so that
//!
//! - A comes before B if `end_ns` of A is less than `start_ns` of B;
//! - each operation is one atomic step on the entries of its space, and adds each `id` at most once;
//! - an operation with the outcome `none` finds no matching entry, except those in `hidden`.
//!
//! There are two exceptions:
//!
//! - A malicious client can sign several tuples for one `id`. Operations of the kind `ghost` may then add each of them
//!   until the entry is taken. A take removes them all.
//! - `list` is not atomic. It returns each matching entry that is present throughout, except those in `hidden`. Each entry
//!   that it returns is present at some moment.

mod id;
mod raw;

use std::fmt;

use bts_core::ids::VersionId;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use bts_client::template::Template;
use bts_client::tuple::Tuple;

pub use id::{BadId, parse_id, show_id};

/// A line of a history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HistoryLine {
    /// The start of a history, with its name.
    Begin(String),
    /// An operation of the history.
    Operation(Box<OperationLine>),
}

/// One operation of one client.
#[allow(missing_docs)]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OperationLine {
    pub client: String,
    /// Distinguishes the sessions of clients with this name.
    pub session: u64,
    pub space: String,
    pub op: Op,
    pub arg: Argument,
    /// The tuples that a swap wrote. `None` if the swap found a tuple but chose to leave it, if its effect is unknown, or if the
    /// operation is not a swap.
    pub puts: Option<Vec<Tuple>>,
    /// When the operation was called, in nanoseconds. All lines of a history use the same clock.
    pub start_ns: u64,
    /// When the operation ended. `None` if it may still take effect.
    pub end_ns: Option<u64>,
    pub outcome: Outcome,
    /// The tuple that was written, read or taken.
    pub tuple: Option<Tuple>,
    /// The id of the entry that was written, read or taken.
    pub id: Option<VersionId>,
    /// The ids of the entries that a swap wrote, in the order of `puts`.
    pub new_ids: Vec<VersionId>,
    pub listed: Vec<Entry>,
    /// The possible effects of an operation with an unknown outcome. At most one of them happened.
    pub may: Vec<PossibleEffect>,
    /// Matching entries that the client may not take (if the operation is a take) or may not read (otherwise).
    pub hidden: Vec<Entry>,
}

/// The kind of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Op {
    /// `out`.
    Out,
    /// `rd`, which waits for a match.
    Rd,
    /// `rdp`, which does not wait.
    Rdp,
    /// `in`, which waits for a match.
    In,
    /// `inp`, which does not wait.
    Inp,
    /// `swap`, which waits for a match.
    Swap,
    /// `swapp`, which does not wait.
    Swapp,
    /// `rd_all`.
    List,
    /// A change that no client reported, for example by a malicious client.
    Ghost,
}

/// The argument of an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Argument {
    /// The tuple of an `out`.
    Tuple(Tuple),
    /// The template of an operation that looks for tuples.
    Template(Template),
    /// No argument, for a ghost.
    Nothing,
}

/// How an operation ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Outcome {
    /// The operation succeeded. A swap without `puts` found a tuple, but chose to leave it.
    Ok,
    /// Nothing matched.
    None,
    /// The operation had no effect.
    Refused,
    /// At most one of the effects in `may` happened, at any time after the start of the operation.
    Unknown,
}

/// A version of an entry, with its tuple.
#[allow(missing_docs)]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    pub id: VersionId,
    pub tuple: Tuple,
}

/// A possible effect of an operation, as one atomic step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PossibleEffect {
    /// The entry that was removed, if any.
    pub takes: Option<Entry>,
    /// The entries that were written.
    pub puts: Vec<Entry>,
}

/// Why a line of a history is invalid.
#[allow(missing_docs)]
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum InvalidLine {
    /// The line is not JSON, or does not have the right fields.
    #[error("invalid line in a history: {0}")]
    Json(#[from] serde_json::Error),
    /// A tuple or a template is invalid.
    #[error("{field}: {source}")]
    Text {
        field: &'static str,
        source: bts_client::text::ParseError,
    },
    /// The id of an entry is invalid.
    #[error(transparent)]
    Id(#[from] BadId),
    /// The fields contradict each other, or the history has another format version.
    #[error("{0}")]
    Contradiction(&'static str),
}

impl HistoryLine {
    /// Parses a line.
    pub fn parse(text: &str) -> Result<Self, InvalidLine> {
        raw::parse(text)
    }
}

impl fmt::Display for HistoryLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&raw::show(self))
    }
}

#[cfg(test)]
mod tests {
    use bts_core::ids::{PublicKey, Seq, Session, SpaceName};
    use proptest::prelude::*;

    use super::*;
    use bts_client::template::Pattern;
    use bts_client::tuple::{Field, FieldType};

    fn any_id() -> impl Strategy<Value = VersionId> {
        let entry = (any::<[u8; 32]>(), any::<u64>(), any::<u64>());
        let version = prop_oneof![0..3u64, any::<u64>()];
        (entry, version).prop_map(|((key, session, seq), version)| {
            let space = SpaceName::new("jobs").expect("a good name");
            VersionId::written(space, PublicKey(key), Session(session), Seq(seq)).at(version)
        })
    }

    /// The tests of `bts_client::text` cover the other types.
    fn any_field() -> impl Strategy<Value = Field> {
        prop_oneof![
            any::<u64>().prop_map(|bits| Field::from(f64::from_bits(bits))),
            any::<String>().prop_map(Field::Text),
        ]
    }

    fn any_tuple() -> impl Strategy<Value = Tuple> {
        prop::collection::vec(any_field(), 0..4).prop_map(Tuple)
    }

    fn any_entry() -> impl Strategy<Value = Entry> {
        (any_id(), any_tuple()).prop_map(|(id, tuple)| Entry { id, tuple })
    }

    fn any_effect() -> impl Strategy<Value = PossibleEffect> {
        let takes = prop::option::of(any_entry());
        let puts = prop::collection::vec(any_entry(), 0..3);
        (takes, puts).prop_map(|(takes, puts)| PossibleEffect { takes, puts })
    }

    fn any_template() -> impl Strategy<Value = Template> {
        let pattern = prop_oneof![
            any_field().prop_map(Pattern::Exact),
            prop::sample::select(FieldType::ALL.to_vec()).prop_map(Pattern::Typed),
            Just(Pattern::Any),
        ];
        prop::collection::vec(pattern, 0..4).prop_map(Template)
    }

    fn any_line() -> impl Strategy<Value = OperationLine> {
        let call = prop_oneof![
            any_tuple().prop_map(|tuple| (Op::Out, Argument::Tuple(tuple))),
            (
                prop::sample::select(vec![Op::Rd, Op::Rdp, Op::In, Op::Inp, Op::Swap, Op::List]),
                any_template().prop_map(Argument::Template),
            ),
            Just((Op::Ghost, Argument::Nothing)),
        ];
        let new = prop::collection::vec(any_entry(), 0..3);
        let may = prop::collection::vec(any_effect(), 0..3);
        let listed = prop::collection::vec(any_entry(), 0..3);
        let times = (any::<u32>(), any::<u32>(), any::<bool>());
        let hidden = prop::collection::vec(any_entry(), 0..3);
        let what = (any_entry(), new, listed, may, hidden, any::<bool>());
        (call, times, what, any::<String>()).prop_map(
            |((op, arg), (start, span, ended), what, client)| {
                let (entry, new, listed, may, hidden, declined) = what;
                let puts = (!declined).then(|| new.iter().map(|put| put.tuple.clone()).collect());
                let new_ids = new.into_iter().filter(|_| !declined).map(|put| put.id);
                let (start, end) = (u64::from(start), u64::from(start) + u64::from(span));
                OperationLine {
                    client,
                    session: u64::from(span),
                    space: "jobs".to_owned(),
                    op,
                    arg,
                    puts,
                    start_ns: start,
                    end_ns: ended.then_some(end),
                    outcome: if ended { Outcome::Ok } else { Outcome::Unknown },
                    tuple: Some(entry.tuple),
                    id: Some(entry.id),
                    new_ids: new_ids.collect(),
                    listed,
                    may,
                    hidden,
                }
            },
        )
    }

    proptest! {
        #[test]
        fn history_line_reads_back(line in any_line()) {
            let record = HistoryLine::Operation(Box::new(line));
            let text = record.to_string();
            prop_assert!(!text.contains('\n'), "one line: {text}");
            prop_assert_eq!(HistoryLine::parse(&text).expect("it was written so"), record);
        }

        #[test]
        fn history_header_reads_back(name in any::<String>()) {
            let record = HistoryLine::Begin(name);
            prop_assert_eq!(HistoryLine::parse(&record.to_string()).expect("written so"), record);
        }
    }

    #[test]
    fn history_rejects_invalid_lines() {
        let line = |change: (&str, &str)| {
            let good = r#"{"client":"c","session":1,"space":"s","op":"out","arg":["a"],"start_ns":5,"end_ns":null,"outcome":"unknown"}"#;
            HistoryLine::parse(&good.replace(change.0, change.1)).map_err(|error| error.to_string())
        };
        assert!(line(("", "")).is_ok());
        for (change, expected) in [
            (("unknown", "ok"), "\"ok\" needs \"id\" and \"tuple\""),
            (
                ("unknown", "none"),
                "an operation with a known outcome needs an \"end_ns\"",
            ),
            (("null", "4"), "it ended before it started"),
            (("[\"a\"]", "7"), "\"arg\" must be a list"),
            (
                ("[\"a\"]", "[null]"),
                "arg: field 0: only templates can contain wildcards",
            ),
        ] {
            assert_eq!(line(change), Err(expected.to_owned()));
        }
        assert!(line(("\"space\"", "\"place\"")).is_err());
        assert!(HistoryLine::parse(r#"{"history":"x","format":2}"#).is_err());
    }
}
