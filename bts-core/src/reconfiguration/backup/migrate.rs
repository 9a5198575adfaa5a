//! Converts the state in a backup of [format 23](format23) into the current format.
//!
//! Most contents stay as their authors signed them. A content that must change follows from an
//! unsigned request instead, as after an expiry, so that no replica reads an old form.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::saved::SavedState;
use crate::configuration::{Configuration, Genesis};
use crate::content::{Attributes, NewTuple, TakeRequest};
use crate::format23;
use crate::ids::{ContentHash, PublicKey, VersionId};
use crate::reconfiguration::state::archive::{ArchiveWriter, List, Manifest};
use crate::reconfiguration::state::files::{Files, Unreadable};
use crate::verified::{Verified, Verifier};

/// A content, and the client in whose name it is written.
pub type Authored = (PublicKey, NewTuple);

/// Reads the initial state of `saved` from `old`, and stores its new form in `target`. `convert`
/// gets each present tuple, and returns its replacement if a client needs another form. The backup
/// is trusted: its signatures are not checked again.
pub fn migrate(
    saved: &Arc<Configuration>,
    old: &dyn Files,
    target: &dyn Files,
    mut convert: impl FnMut(&VersionId, &Authored) -> Option<Authored>,
) -> Result<Genesis, Unreadable> {
    let SavedState {
        trusting,
        manifest,
        decisions: mut state,
    } = format23::within(|| SavedState::read(saved, old))?;
    let entries = || {
        let decode = |signed| format23::within(|| trusting.entry(signed).ok());
        let items = manifest.items(List::Entries, old);
        items.filter_map(move |signed| signed.map(decode).transpose())
    };
    let mut requests = BTreeMap::new();
    let mut replace = |id: &VersionId, taken: ContentHash, content: Authored| {
        let converted = (!id.is_key()).then(|| convert(id, &content)).flatten();
        // The flag of an anonymous content had another encoding.
        let is_anonymous = Attributes::are_anonymous(content.1.attributes.as_ref());
        let mut forms = converted.into_iter().chain(is_anonymous.then_some(content));
        if let Some(request) = forms.find_map(|form| request_for(&trusting, id, taken, form)) {
            requests.insert(id.clone(), request);
        }
    };
    for entry in entries() {
        let entry = entry?;
        let content = NewTuple {
            tuple: entry.tuple.clone(),
            attributes: entry.attributes.clone(),
        };
        let hash = ContentHash(entry.leaf());
        replace(&entry.id, hash, (entry.signer(), content));
    }
    for swap in state.swapped.iter().filter_map(|id| state.last_take(id)) {
        if let Some(content) = swap.replacement.clone() {
            replace(&swap.id, swap.content, (swap.client, content));
        }
    }

    let mut written = ArchiveWriter::after(Manifest::default(), target);
    for entry in entries() {
        let entry = entry?;
        if !requests.contains_key(&entry.id) {
            written.add(List::Entries, entry.signed());
        }
    }
    state.written = written.into_manifest();
    state.decided.retain(|id, take| {
        !requests.contains_key(id) && !Attributes::are_anonymous(take.replacement_attributes())
    });
    state.recovered = requests;
    Ok(state.store(saved.generation(), saved.signing_context(), target))
}

/// Returns the unsigned request that replaces a version by this content, if replicas accept it.
fn request_for(
    trusting: &Verifier,
    id: &VersionId,
    taken: ContentHash,
    (author, mut content): Authored,
) -> Option<Verified<TakeRequest>> {
    // An unsigned request cannot write a patch. Without its patch, an expiry would remove the tuple.
    if let Some(attributes) = &mut content.attributes
        && attributes.patch.take().is_some()
    {
        attributes.expiry = None;
    }
    let request = TakeRequest::expiry(author, 0, id.clone(), taken, Some(content));
    let signed = trusting.unsigned(request).signed().clone();
    trusting.take_of_any_age(signed).ok()
}
