//! Reads certificates and private keys in PEM (RFC 7468).
//!
//! The reader of rustls skips a block whose first line has other characters, such as a byte-order
//! mark or the end of the previous block. Here, each block is either read or named in an error.

use data_encoding::BASE64;
use ed25519_dalek::SigningKey;
use ed25519_dalek::pkcs8::DecodePrivateKey;
use rustls::pki_types::CertificateDer;
use x509_parser::parse_x509_certificate;

use crate::escape::printable;

const BEGIN: &str = "-----BEGIN ";
const END: &str = "-----END ";
const DASHES: &str = "-----";

struct Block {
    label: String,
    line: usize,
    der: Result<Vec<u8>, String>,
}

/// Returns the certificates of a text, which may also contain keys. The leaf comes first: the
/// certificate of `key`, or else the first one that is not an authority's.
pub fn certificates(
    text: &[u8],
    key: Option<&[u8; 32]>,
) -> Result<Vec<CertificateDer<'static>>, String> {
    let mut blocks = blocks(text)?;
    let absent = absent("CERTIFICATE", &blocks);
    blocks.retain(|block| !block.is_key());
    let read = |block: Block| match block.label.as_str() {
        "CERTIFICATE" => block.der.map(CertificateDer::from),
        _ => Err(block.unexpected("CERTIFICATE")),
    };
    let mut all: Vec<_> = blocks.into_iter().map(read).collect::<Result<_, _>>()?;
    let rank = |der: &CertificateDer<'_>| {
        let (_, parsed) = parse_x509_certificate(der).ok()?;
        let subject = &*parsed.public_key().subject_public_key.data;
        Some((key.is_some_and(|key| key == subject), !parsed.is_ca()))
    };
    let leaf = (0..all.len()).rev().max_by_key(|index| rank(&all[*index]));
    all[..=leaf.ok_or(absent)?].rotate_right(1);
    Ok(all)
}

/// Returns the Ed25519 key of a text, which may also contain certificates.
pub fn signing_key(text: &[u8]) -> Result<SigningKey, String> {
    let mut blocks = blocks(text)?;
    let absent = absent("PRIVATE KEY", &blocks);
    blocks.retain(Block::is_key);
    let mut keys = blocks.into_iter();
    match (keys.next().ok_or(absent)?, keys.next()) {
        (block, _) if block.label != "PRIVATE KEY" => {
            Err(block.unexpected("PRIVATE KEY") + ": BTS needs an unencrypted Ed25519 key")
        }
        (_, Some(second)) => Err(format!("line {} begins a second key", second.line)),
        (block, None) => SigningKey::from_pkcs8_der(&block.der?)
            .map_err(|_| format!("line {} begins a key that is not Ed25519", block.line)),
    }
}

impl Block {
    fn is_key(&self) -> bool {
        self.label.ends_with("PRIVATE KEY") || self.label == "EC PARAMETERS"
    }

    fn unexpected(&self, wanted: &str) -> String {
        let Self { label, line, .. } = self;
        format!("line {line} begins a block {label} instead of {wanted}")
    }
}

fn blocks(text: &[u8]) -> Result<Vec<Block>, String> {
    // The text between the blocks is a comment in any encoding.
    let text = String::from_utf8_lossy(text);
    let (mut blocks, mut line) = (Vec::new(), 1);
    for (index, piece) in text.split(BEGIN).enumerate() {
        let mut ends = piece.split(END);
        let body = ends.next().unwrap_or_default();
        match (index, ends.count()) {
            (0, 0) => {}
            (1.., 1) => blocks.push(block(body, line)),
            (1.., 0) => return Err(format!("the block in line {line} has no {END}line")),
            _ => return Err(format!("a block after line {line} has no {BEGIN}line")),
        }
        line += piece.matches('\n').count();
    }
    Ok(blocks)
}

fn block(body: &str, line: usize) -> Block {
    let (label, encoded) = body.split_once(DASHES).unwrap_or(("", body));
    let der = BASE64.decode(crate::text::unwrap_word(encoded).as_bytes());
    Block {
        label: printable(label.as_bytes()),
        line,
        der: der.map_err(|_| format!("the block in line {line} is not valid Base64")),
    }
}

fn absent(wanted: &str, found: &[Block]) -> String {
    match found.first() {
        Some(other) => other.unexpected(wanted),
        None => format!(
            "it contains no PEM block ({BEGIN}{wanted}{DASHES}): convert a binary file with openssl, and save a text as UTF-8"
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: &str = "-----BEGIN CERTIFICATE-----\nAQ==\n-----END CERTIFICATE-----";
    const TWO: &str = "-----BEGIN CERTIFICATE-----\nAg==\n-----END CERTIFICATE-----";

    #[test]
    fn each_block_is_read_or_named() {
        let read = |text: String| certificates(text.as_bytes(), None);
        for text in [
            format!("\u{feff}{ONE}\n{TWO}\n"),
            format!("{ONE}{TWO}"),
            format!("subject=ä\n{ONE}\n{TWO}").replace('\n', " \r\n> "),
            format!("{ONE} {TWO}").replace('\n', " "),
        ] {
            assert_eq!(read(text), Ok(vec![vec![1].into(), vec![2].into()]));
        }
        for (second, message) in [
            (TWO[..32].into(), "the block in line 4 has no -----END"),
            (TWO[5..].into(), "a block after line 1 has no -----BEGIN"),
            (TWO.replace("Ag", "A!"), "the block in line 4 is not valid"),
            (
                TWO.replace("CERT", "TRUSTED CERT"),
                "line 4 begins a block T",
            ),
        ] {
            let error = read(format!("{ONE}\n{second}")).expect_err(message);
            assert!(error.starts_with(message), "{error}");
        }
        let error = signing_key(ONE.as_bytes()).expect_err("no key");
        assert!(error.ends_with("CERTIFICATE instead of PRIVATE KEY"));
    }
}
