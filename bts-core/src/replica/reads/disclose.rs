//! Access control for contents in replies. Replies hold contents as [`Disclosed`], which
//! only this file creates. The tuples in journal pages are the exception: `reads/watches.rs` checks
//! the permissions for them.

use crate::content::{Content, HeldContent};
use crate::ids::ClientId;
use crate::message::{Disclosed, Outline};
use crate::replica::options::PublicOptions;
use crate::tuple::Tuple;

impl PublicOptions {
    /// Returns the content with its proof, if the client may read it.
    pub(super) fn disclose_content(
        &self,
        to: &ClientId,
        content: &HeldContent,
    ) -> Option<Disclosed<Content>> {
        self.may_read(to, content)
            .then(|| Disclosed(content.to_wire()))
    }

    /// Returns the outline of the content with this many fields, if the client may read it.
    pub(super) fn disclose_outline(
        &self,
        to: &ClientId,
        content: &HeldContent,
        fields: u8,
    ) -> Option<Disclosed<Outline>> {
        let first = content.tuple.fields().iter().take(fields.into());
        self.may_read(to, content).then(|| {
            Disclosed(Outline {
                signer: content.author(),
                first_fields: Tuple(first.cloned().collect()),
                attributes: content.attributes.clone(),
            })
        })
    }

    fn may_read(&self, client: &ClientId, content: &HeldContent) -> bool {
        let (space, attributes) = (content.id.space(), content.attributes.as_ref());
        let policy = self.configuration.policy();
        policy.may(&client.key, space, attributes, false)
    }
}
