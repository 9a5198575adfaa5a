//! Paginated listing of tuples, including claimed tuples, for programs that display a space.

use bts_core::ids::PublicKey;
use bts_core::state::{Scope, State};
use futures_util::stream;

use super::{Mode, Space};
use crate::entries::page::{Cursor, Order, Page};
use crate::error::Error;
use crate::large::Defect;
use crate::large::reference::Reference;
use crate::large::transfer::{DownloadError, Reader};
use crate::runtime::calls;
use crate::runtime::stream::ResultStream;
use crate::template::{Query, Template};
use crate::tuple::{Field, Tuple};

/// An item of [`Space::page`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TupleInfo {
    /// The fields.
    pub tuple: Tuple,
    /// The [author](crate::Authored::author). A claimed tuple has no author.
    pub author: Option<PublicKey>,
    /// The client that has [claimed](Space::claim) the tuple, until its commit is complete. Other
    /// operations do not see a claimed tuple.
    pub claimed_by: Option<PublicKey>,
}

impl<M: Mode> Space<M> {
    /// Works like [`count`](Self::count), but the replicas count, and may lag for a moment.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    #[doc(hidden)]
    pub async fn count_quickly(&self, template: &Template) -> Result<u64, Error> {
        calls::run(self.entries.total(self.encode_template(template)?)).await
    }

    /// Returns the size of a large value, if a field of a [raw](Self::raw) handle refers to one.
    #[doc(hidden)]
    pub fn size_of_large(&self, field: &Field) -> Option<u64> {
        Reference::parse(field).map(|reference| reference.root.length)
    }

    /// Returns the bytes of the large value to which such a field refers.
    #[doc(hidden)]
    pub fn read_large(&self, field: &Field) -> Result<Option<ResultStream<Vec<u8>>>, Error> {
        let Some(reference) = Reference::parse(field) else {
            return Ok(None);
        };
        let next = move |mut reader: Reader| async move {
            match reader.next().await {
                Ok(block) => Ok(block.map(|block| (block, reader))),
                Err(DownloadError::Failed(error)) => Err(error),
                Err(DownloadError::Absent) => Err(Error::Unreadable {
                    signer: reference.author,
                    reason: Defect::Missing.to_string(),
                }),
            }
        };
        let reader = Reader::start(&self.entries, reference)?;
        Ok(Some(ResultStream::new(stream::try_unfold(reader, next))))
    }

    /// Returns a page of at most `limit` matching tuples, including claimed tuples. Pass no cursor
    /// for the first page. The order is arbitrary, but stable.
    ///
    /// ```
    /// use bts_client::template;
    ///
    /// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let (_cluster, space) = bts_cluster::playground().await?;
    /// space.out(("node", 1)).await?;
    /// let claim = space.claim(template!["node", _]).await?;
    /// let page = space.page(template!["node", _], None, 50).await?;
    /// assert!(page.items[0].claimed_by.is_some() && page.next.is_none());
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// Fails like a [read](crate::Error#reads), or with [`Error::Unreadable`] if a tuple of the
    /// page is damaged or too large. A [raw](Self::raw) handle lists such tuples too.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    pub async fn page(
        &self,
        query: impl Query,
        cursor: Option<Cursor>,
        limit: usize,
    ) -> Result<Page<TupleInfo>, Error> {
        let template = query.template();
        calls::run(async {
            let stored = self.encode_template(&template)?.with_scope(Scope::Pending);
            let listed = self.entries.page_after(stored, cursor).await?;
            let Page { items, next } = listed.take(Order::Ascending, limit, Some);
            let mut tuples = Vec::new();
            for found in items {
                let is_free = matches!(found.state(), State::Free | State::Anonymous { .. });
                let claimed_by = (!is_free).then_some(found.signer);
                let decoded = self.decode_listed(found, &template).await?;
                tuples.extend(decoded.map(|found| TupleInfo {
                    author: found.author(),
                    tuple: found.tuple,
                    claimed_by,
                }));
            }
            Ok(Page {
                items: tuples,
                next,
            })
        })
        .await
    }
}
