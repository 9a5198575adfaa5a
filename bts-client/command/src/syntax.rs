//! Parses tuples and templates on the command line, so that `bts` reports syntax errors before it
//! connects.

use bts_client::text::{
    ParseError, SwapTuple, escape, parse_replacement, parse_template, parse_tuple,
};
use bts_client::{Template, Tuple};

pub(crate) fn tuple(text: &str) -> Result<Tuple, String> {
    parse_tuple(text).map_err(|error| point_out(text, &error))
}

pub(crate) fn template(text: &str) -> Result<Template, String> {
    parse_template(text).map_err(|error| point_out(text, &error))
}

pub(crate) fn replacement(text: &str) -> Result<SwapTuple, String> {
    parse_replacement(text).map_err(|error| point_out(text, &error))
}

/// Formats a parse error. If possible, shows `text` with a caret below the error position.
fn point_out(text: &str, error: &ParseError) -> String {
    match error {
        ParseError::Syntax { column, .. } if *column <= 70 && escape(text) == text => {
            let (shown, indent) = (text.chars().take(78).collect::<String>(), column - 1);
            format!("{error}\n\n  {shown}\n  {:indent$}^", "")
        }
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn args_mistake_in_a_tuple_is_pointed_out() {
        let error = tuple(r#"("täsk", next)"#).expect_err("next has no quotes");
        let expected = "column 10: next is not a value; write text in quotes: \"next\"\n\
                        \n  (\"täsk\", next)\n           ^";
        assert_eq!(error, expected);
    }
}
