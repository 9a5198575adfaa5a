//! Parsing and formatting of single values, sizes and durations on the command line.

use std::time::Duration;

use bts_client::text::{parse_tuple, show_tuple, show_tuple_as_json};
use bts_client::{Field, Tuple};

/// The minimum duration, except for options where 0 has a meaning.
pub(crate) const SECONDS_MIN: f64 = 0.1;
pub(crate) const SECONDS_MAX: f64 = 1e9;

/// Parses a value like a field of a tuple. Anything else is text, and so is a number that would be
/// printed differently, such as 1.10.
pub(crate) fn parse(text: &str) -> Result<Field, String> {
    let parsed = parse_tuple(&format!("({text})")).map_or_else(|_| Vec::new(), |tuple| tuple.0);
    let is_quoted = text.starts_with(['"', 'x']) && text.ends_with('"');
    Ok(match parsed.as_slice() {
        [field] if is_quoted || show(field) == text => field.clone(),
        _ => text.into(),
    })
}

/// Formats a value like a field of a tuple.
pub(crate) fn show(field: &Field) -> String {
    without_brackets(&show_tuple(&Tuple(vec![field.clone()])))
}

pub(crate) fn json(field: &Field) -> String {
    without_brackets(&show_tuple_as_json(&Tuple(vec![field.clone()])))
}

/// Truncates a long text in the middle, because paths and tracebacks end with their most important
/// part.
pub(crate) fn without_middle(text: &str, chars_max: usize) -> String {
    let mut starts = text.char_indices().map(|(start, _)| start);
    match (
        starts.nth(chars_max / 2),
        starts.nth_back(chars_max / 2 - 1),
    ) {
        (Some(head), Some(tail)) => format!("{}…{}", &text[..head], &text[tail..]),
        _ => text.into(),
    }
}

/// Parses a number of bytes, such as `10M`. Each unit is 1024 times the previous one.
pub(crate) fn size(text: &str) -> Result<u64, String> {
    let parsed = parse_size::Config::new().with_binary().parse_size(text);
    parsed.or(Err("expected a size such as 4096, 500K, 10M or 2G".into()))
}

pub(crate) fn seconds(text: &str) -> Result<Duration, String> {
    time(text.parse().unwrap_or(f64::NAN), SECONDS_MIN)
}

pub(crate) fn seconds_or_zero(text: &str) -> Result<Duration, String> {
    time(text.parse().unwrap_or(f64::NAN), 0.0)
}

/// Checks the limits of a time from the command line or from HTTP.
pub(crate) fn time(seconds: f64, min: f64) -> Result<Duration, String> {
    if (min..=SECONDS_MAX).contains(&seconds) {
        Ok(Duration::from_secs_f64(seconds))
    } else {
        Err(format!("expected seconds from {min} to 1e9"))
    }
}

fn without_brackets(list: &str) -> String {
    list[1..list.len() - 1].to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn value_of_seconds_has_limits() {
        assert_eq!(seconds("1e9"), Ok(Duration::from_secs(1_000_000_000)));
        for extreme in ["1e15", "18446744073709551", "0.000001", "nan", "inf", "-1"] {
            assert!(seconds(extreme).is_err(), "{extreme}");
        }
    }

    #[test]
    fn value_is_a_field_or_else_text() {
        assert_eq!(parse("17"), Ok(17.into()));
        assert_eq!(parse(r#""17""#), Ok("17".into()));
        assert_eq!(parse(r#"x"BEEF""#), Ok(vec![0xbe, 0xef].into()));
        for text in [
            "alice",
            "0xbeef",
            "1.10",
            "007",
            "1, 2",
            "",
            " \"a\"",
            "{\"a\": 1}",
        ] {
            assert_eq!(parse(text), Ok(text.into()));
        }
    }
}
