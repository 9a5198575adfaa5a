//! Version ids as text, such as `jobs:<client key in hex>/5.17+3`. This is version 3 of entry 17, which that client wrote to
//! the space `jobs` in session 5.

use bts_core::ids::{PublicKey, Seq, Session, SpaceName, VersionId};
use thiserror::Error;

/// A text that is not a valid version id.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{0:?} is not the id of an entry, such as jobs:0707...07/5.17+1")]
pub struct BadId(String);

/// Returns an id as text. Two ids are equal if and only if their texts are.
pub fn show_id(id: &VersionId) -> String {
    let key: String = id
        .origin()
        .0
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect();
    let text = format!("{}:{key}/{}.{}", id.space(), id.session().0, id.seq().0);
    match id.version() {
        0 => text,
        version => format!("{text}+{version}"),
    }
}

/// Parses the text that [`show_id`] returns.
pub fn parse_id(text: &str) -> Result<VersionId, BadId> {
    read(text).ok_or_else(|| BadId(text.chars().take(200).collect()))
}

fn read(text: &str) -> Option<VersionId> {
    let (space, rest) = text.rsplit_once(':')?;
    let (key, rest) = rest.split_once('/')?;
    let (entry, version) = match rest.split_once('+') {
        Some((entry, version)) => (entry, version.parse().ok().filter(|version| *version > 0)?),
        None => (rest, 0),
    };
    let (session, seq) = entry.split_once('.')?;
    let id = VersionId::written(
        SpaceName::new(space).ok()?,
        PublicKey(bts_link::from_hex(key)?),
        Session(session.parse().ok()?),
        Seq(seq.parse().ok()?),
    );
    Some(id.at(version))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn history_id_round_trips() {
        let space = SpaceName::new("a:b/c+d").expect("a good name");
        let written = VersionId::written(space, PublicKey([7; 32]), Session(5), Seq(17));
        for id in [written.clone(), written.next(), written.at(u64::MAX)] {
            assert_eq!(parse_id(&show_id(&id)), Ok(id));
        }
        assert!(show_id(&written.next()).ends_with("/5.17+1"));
    }

    #[test]
    fn history_rejects_invalid_ids() {
        let key = "07".repeat(32);
        for bad in [
            String::new(),
            "jobs".to_owned(),
            "jobs:07/5.17".to_owned(),
            format!("{key}/5.17"),
            format!("jobs:{key}/5"),
            format!("jobs:{key}/5.17+"),
            format!("jobs:{key}/5.17+0"),
            format!("jobs:{key}/5.17+18446744073709551616"),
        ] {
            assert_eq!(parse_id(&bad), Err(BadId(bad.clone())));
        }
    }
}
