//! Parses and prints tuples and templates, in the syntax of `bts`.
//!
//! ```
//! use bts_client::text::{parse_template, parse_tuple, show_tuple};
//!
//! # fn main() -> Result<(), bts_client::text::ParseError> {
//! let tuple = parse_tuple(r#"("task", 17, 0.5, true, x"00ff")"#)?;
//! assert_eq!(show_tuple(&tuple), r#"("task", 17, 0.5, true, x"00ff")"#);
//! assert!(parse_template(r#"("task", int, float, _, _)"#)?.matches(&tuple));
//! assert_eq!(tuple, parse_tuple(r#"["task", 17, 0.5, true, {"bytes": "00ff"}]"#)?);
//! # Ok(())
//! # }
//! ```
//!
//! | type | written | in JSON |
//! |---|---|---|
//! | int | `17`, `-3` | `17`, `-3` |
//! | float | `0.5`, `1e9`, `inf`, `-inf`, `nan` | `0.5`, `1e9`, `{"float": "inf"}` |
//! | bool | `true`, `false` | `true`, `false` |
//! | string | `"a\n\u{e9}"`, escapes `\" \\ \n \r \t \0 \u{...}` | `"a\n\u00e9"` |
//! | bytes | `x"00ff"` | `{"bytes": "00ff"}` |
//! | any of a type | `int` (in templates), also `uint` `float` `bool` `string` `bytes` | `{"type": "int"}` |
//! | a string with a prefix | `"users/"*` (in templates) | `{"prefix": "users/"}` |
//! | anything | `_` (in templates) | `null` |
//!
//! In templates, `int` matches integers that fit into an `i64`, and `uint` matches integers that
//! fit into a `u64`. A NaN with a non-default bit pattern is written as `nan:7ff8000000000001`.
//! Text that starts with `[` is JSON. Parsing a printed tuple or template returns the original.
//! Parsing is safe for untrusted text of any length.

mod field;
#[doc(hidden)]
pub mod json;
mod parse;
mod show;

use thiserror::Error;

use crate::template::Template;
use crate::tuple::{Tuple, TupleError};

#[doc(hidden)]
pub use bts_link::escape::{escape, escape_json, escape_lines};
pub use field::{NoSuchField, SwapTuple};
#[doc(inline)]
pub use json::{parse_tuples, show_tuple_as_json};
pub(crate) use show::show_briefly;
pub use show::{show_template, show_tuple};

use field::{Role, TextField};

/// Why a text is not a valid tuple or template. Columns are counted from 1, fields from 0.
#[allow(missing_docs)]
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum ParseError {
    /// The text does not follow the syntax.
    #[error("column {column}: {reason}")]
    Syntax { column: usize, reason: String },
    /// The text is not a valid JSON list.
    #[error("invalid JSON: {0}")]
    Json(String),
    /// A field of a JSON list is invalid.
    #[error("field {index}: {reason}")]
    Field { index: usize, reason: String },
    /// One of several tuples is invalid.
    #[error("tuple {index}: {source}")]
    Tuple {
        index: usize,
        source: Box<ParseError>,
    },
    /// The tuple or template has too many fields, or the template has too many bytes or prefixes.
    #[error("too large: {0}")]
    TooLarge(#[from] TupleError),
}

/// Parses a tuple in either syntax.
///
/// # Errors
///
/// Fails if the text is not a valid tuple, for example because it has a wildcard or more than 64
/// fields.
pub fn parse_tuple(text: &str) -> Result<Tuple, ParseError> {
    field::tuple(fields(text, Role::Tuple)?)
}

/// Parses a template in either syntax.
///
/// # Errors
///
/// Fails if the text is not a valid template. [`ParseError::TooLarge`] means that it has more than
/// 64 fields, too many bytes, or more than one prefix.
pub fn parse_template(text: &str) -> Result<Template, ParseError> {
    field::template(fields(text, Role::Template)?)
}

/// Parses the replacement tuple of a swap, in either syntax. `$0`, `$1`, ... stand for the fields
/// of the taken tuple.
#[doc(hidden)]
pub fn parse_replacement(text: &str) -> Result<SwapTuple, ParseError> {
    Ok(SwapTuple::new(fields(text, Role::SwapTuple)?))
}

fn fields(text: &str, role: Role) -> Result<Vec<TextField>, ParseError> {
    if text.trim_start().starts_with('[') {
        json::fields(text, role)
    } else {
        parse::fields(text, role)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::template::Pattern;
    use crate::tuple::FieldType;
    use crate::tuple::tests::any_field;

    fn any_pattern() -> impl Strategy<Value = Pattern> {
        prop_oneof![
            any_field().prop_map(Pattern::Exact),
            prop::sample::select(FieldType::ALL.to_vec()).prop_map(Pattern::Typed),
            Just(Pattern::Any),
        ]
    }

    proptest! {
        #[test]
        fn text_tuple_shown_reads_back(fields in prop::collection::vec(any_field(), 0..9)) {
            let tuple = Tuple(fields);
            prop_assert_eq!(parse_tuple(&show_tuple(&tuple)), Ok(tuple.clone()));
            prop_assert_eq!(parse_tuple(&show_tuple_as_json(&tuple)), Ok(tuple));
        }

        #[test]
        fn text_template_shown_reads_back(
            mut patterns in prop::collection::vec(any_pattern(), 0..9),
            prefix in prop::option::of(".{0,20}"),
        ) {
            patterns.extend(prefix.map(Pattern::Prefix));
            let template = Template::new(patterns);
            prop_assert_eq!(parse_template(&show_template(&template)), Ok(template));
        }

        #[test]
        fn text_of_any_kind_is_parsed_or_refused(text in any::<String>()) {
            let _ = (parse_tuple(&text), parse_template(&text), parse_replacement(&text));
        }

        #[test]
        fn text_that_is_almost_valid_is_parsed_or_refused(text in r#"[(\[]("(a|\\n|\\u\{[0-9a-f]{0,7}\}|é)*"?|x"[0-9a-f]*"|[?$_*,:.eu+-]|[0-9]{1,25}|nan|inf|int|true|null|[{}]|"float":| |\\)*[)\]]?"#) {
            let _ = (parse_tuple(&text), parse_template(&text), parse_replacement(&text));
            let _ = parse_tuples(&text);
        }
    }
}
