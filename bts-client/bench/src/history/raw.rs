//! The JSON form of histories.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{
    Argument, Entry, HistoryLine, InvalidLine, Op, OperationLine, Outcome, PossibleEffect,
    parse_id, show_id,
};
use bts_client::text;
use bts_client::tuple::Tuple;

/// The only version of the format.
const FORMAT: u64 = 1;

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Header {
    history: String,
    format: u64,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct RawLine {
    client: String,
    session: u64,
    space: String,
    op: Op,
    #[serde(default)]
    arg: Value,
    #[serde(default)]
    puts: Option<Vec<Vec<Value>>>,
    start_ns: u64,
    #[serde(default)]
    end_ns: Option<u64>,
    outcome: Outcome,
    #[serde(default)]
    tuple: Option<Vec<Value>>,
    #[serde(default)]
    id: Option<String>,
    #[serde(default)]
    new_ids: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    listed: Vec<RawEntry>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    may: Vec<RawEffect>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    hidden: Vec<RawEntry>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct RawEntry {
    id: String,
    tuple: Vec<Value>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct RawEffect {
    takes: Option<RawEntry>,
    puts: Vec<RawEntry>,
}

pub(super) fn show(line: &HistoryLine) -> String {
    let text = match line {
        HistoryLine::Begin(name) => serde_json::to_string(&Header {
            history: name.clone(),
            format: FORMAT,
        }),
        HistoryLine::Operation(line) => serde_json::to_string(&raw_line(line)),
    };
    text.expect("keys are strings and nothing else can fail")
}

pub(super) fn parse(text: &str) -> Result<HistoryLine, InvalidLine> {
    let value: Value = serde_json::from_str(text)?;
    if value.get("history").is_some() {
        let header: Header = serde_json::from_value(value)?;
        return match header.format {
            FORMAT => Ok(HistoryLine::Begin(header.history)),
            _ => Err(InvalidLine::Contradiction(
                "the history has the format of another version",
            )),
        };
    }
    let line = line(serde_json::from_value(value)?)?;
    Ok(HistoryLine::Operation(Box::new(line)))
}

fn raw_line(line: &OperationLine) -> RawLine {
    RawLine {
        client: line.client.clone(),
        session: line.session,
        space: line.space.clone(),
        op: line.op,
        arg: match &line.arg {
            Argument::Tuple(tuple) => Value::Array(text::json::tuple_values(tuple)),
            Argument::Template(template) => Value::Array(text::json::template_values(template)),
            Argument::Nothing => Value::Null,
        },
        puts: line
            .puts
            .as_ref()
            .map(|puts| puts.iter().map(text::json::tuple_values).collect()),
        start_ns: line.start_ns,
        end_ns: line.end_ns,
        outcome: line.outcome,
        tuple: line.tuple.as_ref().map(text::json::tuple_values),
        id: line.id.as_ref().map(show_id),
        new_ids: line.new_ids.iter().map(show_id).collect(),
        listed: line.listed.iter().map(raw_entry).collect(),
        may: line
            .may
            .iter()
            .map(|effect| RawEffect {
                takes: effect.takes.as_ref().map(raw_entry),
                puts: effect.puts.iter().map(raw_entry).collect(),
            })
            .collect(),
        hidden: line.hidden.iter().map(raw_entry).collect(),
    }
}

fn line(raw: RawLine) -> Result<OperationLine, InvalidLine> {
    let puts = raw.puts.map(|puts| all(puts, |put| tuple("puts", put)));
    let line = OperationLine {
        arg: argument(raw.op, raw.arg)?,
        client: raw.client,
        session: raw.session,
        space: raw.space,
        op: raw.op,
        puts: puts.transpose()?,
        start_ns: raw.start_ns,
        end_ns: raw.end_ns,
        outcome: raw.outcome,
        tuple: raw.tuple.map(|fields| tuple("tuple", fields)).transpose()?,
        id: raw.id.as_deref().map(parse_id).transpose()?,
        new_ids: all(raw.new_ids, |id| Ok(parse_id(&id)?))?,
        listed: all(raw.listed, entry)?,
        may: all(raw.may, |effect| {
            Ok(PossibleEffect {
                takes: effect.takes.map(entry).transpose()?,
                puts: all(effect.puts, entry)?,
            })
        })?,
        hidden: all(raw.hidden, entry)?,
    };
    match violation(&line) {
        Some(why) => Err(InvalidLine::Contradiction(why)),
        None => Ok(line),
    }
}

/// Returns the reason if the line contradicts itself.
fn violation(line: &OperationLine) -> Option<&'static str> {
    let names_entry = line.id.is_some() && line.tuple.is_some();
    let puts = line.puts.as_ref().map_or(0, Vec::len);
    let is_single = !matches!(line.op, Op::List | Op::Ghost);
    match line.outcome {
        _ if line.end_ns.is_some_and(|end| end < line.start_ns) => {
            Some("it ended before it started")
        }
        Outcome::Ok if is_single && !names_entry => Some("\"ok\" needs \"id\" and \"tuple\""),
        Outcome::Ok | Outcome::None if line.end_ns.is_none() => {
            Some("an operation with a known outcome needs an \"end_ns\"")
        }
        Outcome::Ok if puts != line.new_ids.len() => {
            Some("\"puts\" and \"new_ids\" must have the same length")
        }
        _ => None,
    }
}

fn argument(op: Op, value: Value) -> Result<Argument, InvalidLine> {
    let text = |source| InvalidLine::Text {
        field: "arg",
        source,
    };
    match (op, value) {
        (Op::Ghost, _) => Ok(Argument::Nothing),
        (Op::Out, Value::Array(fields)) => tuple("arg", fields).map(Argument::Tuple),
        (_, Value::Array(patterns)) => {
            let template = text::json::template_of(patterns).map_err(text)?;
            Ok(Argument::Template(template))
        }
        (_, _) => Err(InvalidLine::Contradiction("\"arg\" must be a list")),
    }
}

fn raw_entry(entry: &Entry) -> RawEntry {
    RawEntry {
        id: show_id(&entry.id),
        tuple: text::json::tuple_values(&entry.tuple),
    }
}

fn entry(raw: RawEntry) -> Result<Entry, InvalidLine> {
    Ok(Entry {
        id: parse_id(&raw.id)?,
        tuple: tuple("tuple", raw.tuple)?,
    })
}

fn tuple(field: &'static str, fields: Vec<Value>) -> Result<Tuple, InvalidLine> {
    text::json::tuple_of(fields).map_err(|source| InvalidLine::Text { field, source })
}

fn all<T, U>(
    items: Vec<T>,
    read: impl Fn(T) -> Result<U, InvalidLine>,
) -> Result<Vec<U>, InvalidLine> {
    items.into_iter().map(read).collect()
}
