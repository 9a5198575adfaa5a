//! Disclosure of contents to clients. Replies hold contents as [`Disclosed`], and only this file makes them. The tuples in
//! journal pages are the exception: `readers/watches.rs` checks the rights to them.

use super::context::Context;
use super::options::PublicOptions;
use crate::content::{Content, HeldContent};
use crate::ids::{ClientId, RequestId, VersionId};
use crate::message::{Disclosed, Refused};

impl Context {
    /// Returns whether `id` is a version of a key (a named entry, R-8.1) that the client may not read. Such a client must not even
    /// learn which versions are removed. Any client can compute the id of a key, and the version number may reveal the value of a
    /// counter that the key stores.
    pub(super) fn hides_key(&self, to: &ClientId, id: &VersionId) -> bool {
        id.is_key()
            && !self
                .options
                .configuration
                .policy()
                .may_read(&to.key, id.space(), None)
    }

    pub(super) fn refuse_key(&mut self, to: ClientId, request: RequestId, id: &VersionId) {
        let why = format!("no right to read keys in space {}", id.space().base());
        self.refuse(to, request, Refused::Forbidden(why));
    }
}

impl PublicOptions {
    /// Returns the content with its proof, if the client may read it.
    pub(super) fn disclose_content(
        &self,
        to: &ClientId,
        content: &HeldContent,
    ) -> Option<Disclosed<Content>> {
        let (space, attributes) = (content.id.space(), content.attributes.as_ref());
        let policy = self.configuration.policy();
        let may_read = policy.may(&to.key, space, attributes, false);
        may_read.then(|| Disclosed(content.to_wire()))
    }
}
