//! Previews and downloads of the values of tuples, keys and tasks.

use axum::body::Body;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use bts_client::Field;
use bts_client::text::{escape, escape_lines};
use serde_json::{Value, json};

use super::text::LINES_CHARS_MAX;
use crate::value::{self, without_middle};

/// A preview has this many bytes of a binary value.
const BINARY_BYTES_MAX: usize = 64;

/// Returns the beginning and the end of a text, or the beginning of other bytes in hexadecimal.
pub(super) fn preview(field: &Field) -> Value {
    let owned;
    let bytes = match field {
        Field::Text(text) => text.as_bytes(),
        Field::Bytes(bytes) => bytes,
        other => {
            owned = value::show(other);
            owned.as_bytes()
        }
    };
    let (text, is_cut) = match as_text(bytes) {
        Some(text) => {
            let shortened = without_middle(text, LINES_CHARS_MAX);
            (escape_lines(&shortened), shortened != text)
        }
        None if bytes.len() > BINARY_BYTES_MAX => {
            (bts_link::hex(&bytes[..BINARY_BYTES_MAX]) + "…", true)
        }
        None => (bts_link::hex(bytes), false),
    };
    json!({ "text": text, "bytes": bytes.len(), "is_cut": is_cut, "is_binary": as_text(bytes).is_none() })
}

/// Returns a value as a download, or as the text that the page shows.
pub(super) fn whole(name: &str, field: Field, is_shown: bool) -> Response {
    let bytes = match field {
        Field::Text(text) => text.into_bytes(),
        Field::Bytes(bytes) => bytes,
        other => value::show(&other).into_bytes(),
    };
    if !is_shown {
        return attachment(name, bytes);
    }
    let text = as_text(&bytes).map_or_else(|| bts_link::hex(&bytes), escape_lines);
    text.into_response()
}

/// Returns a download. Another client may have chosen the name, so it is escaped and percent-encoded
/// (RFC 8187).
pub(super) fn attachment(name: &str, body: impl Into<Body>) -> Response {
    let encode = |byte: u8| match byte {
        b'/' | b'\\' => "_".into(),
        _ if byte.is_ascii_alphanumeric() || b".-_".contains(&byte) => char::from(byte).into(),
        _ => format!("%{byte:02X}"),
    };
    let name: String = escape(name).bytes().map(encode).collect();
    let disposition = format!("attachment; filename*=UTF-8''{name}");
    let headers = [
        (header::CONTENT_TYPE, "application/octet-stream"),
        (header::CONTENT_DISPOSITION, disposition.as_str()),
    ];
    (headers, body.into()).into_response()
}

fn as_text(bytes: &[u8]) -> Option<&str> {
    str::from_utf8(bytes)
        .ok()
        .filter(|text| !text.contains('\0'))
}
