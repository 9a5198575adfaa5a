//! Settings and cluster files in TOML, with errors that name file, line and reason.
//!
//! [`TomlFile`] keeps the text of the file, so that checks after parsing can also name the line.
//! Paths in a file are relative to its directory, so that a deployment can be moved.

use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};

use bts_core::ids::PublicKey;
use ed25519_dalek::VerifyingKey;
use serde::de::DeserializeOwned;
use toml::Spanned;

use crate::identity::strong;

/// Maximum size of a file, in bytes.
pub(crate) const FILE_BYTES_MAX: u64 = 4 << 20;

/// A settings or cluster file: its path and its text.
#[derive(Clone, Debug)]
pub struct TomlFile {
    path: PathBuf,
    text: String,
}

/// Why a settings or cluster file cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FileError {
    #[error("cannot read {file}: {reason}")]
    Read { file: String, reason: String },
    #[error("{file}:{line}: {reason}")]
    Line {
        file: String,
        /// The line, from 1.
        line: usize,
        /// The mistake, and how to correct it.
        reason: String,
    },
}

impl TomlFile {
    pub fn read(path: &Path) -> Result<Self, FileError> {
        let text =
            fs::File::open(path).and_then(|file| crate::text::read_text(file, FILE_BYTES_MAX));
        let text = text.map_err(|error| FileError::Read {
            file: path.display().to_string(),
            reason: error.to_string(),
        })?;
        Ok(Self::given(path, text))
    }

    /// Wraps a text that is already in memory. `path` is only used in errors and to resolve paths.
    pub fn given(path: impl Into<PathBuf>, text: impl Into<String>) -> Self {
        Self {
            path: path.into(),
            text: text.into(),
        }
    }

    /// Parses the file. `T` should deny unknown fields, so that misspelt settings are reported.
    pub fn parse<T: DeserializeOwned>(&self) -> Result<T, FileError> {
        toml::from_str(&self.text).map_err(|error| {
            let span = error.span().unwrap_or_default();
            self.wrong(span, error.message().trim().replace('\n', ", "))
        })
    }

    /// Returns an error for the line at `span`, a range of bytes as in [`Spanned`].
    pub fn wrong(&self, span: Range<usize>, reason: impl Into<String>) -> FileError {
        let before = self.text.as_bytes().iter().take(span.start);
        FileError::Line {
            file: self.path.display().to_string(),
            line: 1 + before.filter(|byte| **byte == b'\n').count(),
            reason: reason.into(),
        }
    }

    /// Resolves a path that the file contains.
    pub fn resolve(&self, relative: &str) -> PathBuf {
        let dir = self.path.parent().unwrap_or(Path::new(""));
        dir.join(relative)
    }
}

/// Parses a public key in hexadecimal. Refuses weak keys, because their signatures prove nothing.
pub(crate) fn key_of(file: &TomlFile, value: &Spanned<String>) -> Result<PublicKey, FileError> {
    let bytes = bytes_of_hex(file, value)?;
    match VerifyingKey::from_bytes(&bytes).map(|key| strong(&key)) {
        Ok(Ok(bytes)) => Ok(PublicKey(bytes)),
        Ok(Err(_)) | Err(_) => {
            let reason = format!("`{}` is not an Ed25519 public key", value.get_ref());
            Err(file.wrong(value.span(), reason))
        }
    }
}

pub(crate) fn bytes_of_hex(
    file: &TomlFile,
    value: &Spanned<String>,
) -> Result<[u8; 32], FileError> {
    let text = value.get_ref();
    crate::identity::from_hex(text).ok_or_else(|| {
        let shown: String = text.chars().take(80).collect();
        let reason = format!("`{shown}` is not 64 hexadecimal digits");
        file.wrong(value.span(), reason)
    })
}

/// Formats a text as a key or value in TOML.
pub fn quoted(text: &str) -> String {
    toml::Value::from(text).to_string()
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;

    use super::*;

    #[derive(Debug, Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Settings {
        size: Spanned<u8>,
    }

    fn errors(text: &str) -> String {
        let parsed = TomlFile::given("a/b.toml", text).parse::<Settings>();
        parsed.expect_err("the text is wrong").to_string()
    }

    #[test]
    fn toml_error_names_file_line_and_reason() {
        assert!(errors("\n\nsize = 1\nsise = 2\n").starts_with("a/b.toml:4: unknown field `sise`"));
        assert!(errors("size = 1\nsize = 2\n").starts_with("a/b.toml:2: duplicate key"));
        assert!(errors("# big\nsize = 256\n").starts_with("a/b.toml:2: invalid value"));
        assert!(errors("").starts_with("a/b.toml:1: missing field `size`"));
        assert!(errors("size = \"\n").starts_with("a/b.toml:1: "));
        assert!(!errors("size = [\n1\n").contains('\n'));
    }

    #[test]
    fn toml_span_leads_back_to_the_line_and_paths_to_the_directory() {
        let file = TomlFile::given("a/b.toml", "# one\n# two\nsize = 3\n");
        let settings: Settings = file.parse().expect("the text is right");
        let error = file.wrong(settings.size.span(), "three is odd");
        assert_eq!(error.to_string(), "a/b.toml:3: three is odd");
        assert_eq!(file.resolve("c.toml"), Path::new("a/c.toml"));
        assert_eq!(file.resolve("/c.toml"), Path::new("/c.toml"));
    }

    #[test]
    fn toml_missing_file_is_named() {
        let error = TomlFile::read(Path::new("no/such.toml")).expect_err("it does not exist");
        assert!(error.to_string().starts_with("cannot read no/such.toml: "));
    }
}
