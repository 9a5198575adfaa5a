//! Prints the plain syntax. Characters that could manipulate a terminal are escaped, because tuples
//! may come from malicious clients.

use bts_link::escape::quote;

use crate::template::{Pattern, Template};
use crate::tuple::{Field, Tuple, type_name};

/// Returns a tuple in the syntax that [`super::parse_tuple`] parses.
pub fn show_tuple(tuple: &Tuple) -> String {
    in_parentheses(tuple.fields().iter().map(field))
}

/// Returns a tuple for a message, without the ends of its long fields.
pub(crate) fn show_briefly(tuple: &Tuple) -> String {
    const SHOWN_MAX: usize = 60;
    in_parentheses(tuple.fields().iter().map(|value| match value {
        Field::Text(text) if let Some((end, _)) = text.char_indices().nth(SHOWN_MAX) => {
            field(&text[..end].into()) + "…"
        }
        Field::Bytes(bytes) if bytes.len() > SHOWN_MAX / 2 => {
            field(&bytes[..SHOWN_MAX / 2].into()) + "…"
        }
        short => field(short),
    }))
}

/// Returns a template in the syntax that [`super::parse_template`] parses.
pub fn show_template(template: &Template) -> String {
    in_parentheses(template.patterns().iter().map(|pattern| match pattern {
        Pattern::Exact(value) => field(value),
        Pattern::Typed(field_type) => type_name(*field_type).into(),
        Pattern::Any => "_".into(),
        Pattern::Prefix(prefix) => quote(prefix) + "*",
    }))
}

/// Returns an infinity or a NaN as text, which [`super::parse::special_float`] parses. `None` for
/// finite numbers.
pub(super) fn show_special_float(float: f64) -> Option<String> {
    if float.is_nan() && float.to_bits() != f64::NAN.to_bits() {
        return Some(format!("nan:{:016x}", float.to_bits()));
    }
    (!float.is_finite()).then(|| float.to_string().to_lowercase())
}

fn in_parentheses(fields: impl Iterator<Item = String>) -> String {
    format!("({})", fields.collect::<Vec<_>>().join(", "))
}

fn field(field: &Field) -> String {
    match field {
        Field::Int(value) => value.to_string(),
        Field::Float(value) => {
            let float = f64::from(*value);
            show_special_float(float).unwrap_or_else(|| format!("{float:?}"))
        }
        Field::Bool(value) => value.to_string(),
        Field::Text(value) => quote(value),
        Field::Bytes(value) => format!("x\"{}\"", bts_link::hex(value)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_shown_cannot_trick_a_terminal() {
        let tuple = Tuple(vec!["\u{1b}[2J\u{202e}\u{7f}\u{85}\r".into()]);
        let shown = show_tuple(&tuple);
        assert_eq!(shown, r#"("\u{1b}[2J\u{202e}\u{7f}\u{85}\r")"#);
    }

    #[test]
    fn text_shown_floats_stay_floats() {
        let floats = [
            1.0,
            -0.0,
            1e300,
            f64::NEG_INFINITY,
            f64::NAN,
            f64::from_bits(0x7ff8_0000_0000_0001),
        ];
        let tuple: Tuple = floats.into_iter().map(Field::from).collect();
        assert_eq!(
            show_tuple(&tuple),
            "(1.0, -0.0, 1e300, -inf, nan, nan:7ff8000000000001)"
        );
    }
}
