//! The TTL and the access lists of the commands that write tuples and values.

use std::time::Duration;

use bts_client::{Client, Mode, Space};

use crate::authors::resolve_all;
use crate::exit::Failure;
use crate::options::Lists;
use crate::value::seconds;

/// The options of written tuples and values.
#[derive(Debug, clap::Args)]
pub(crate) struct Writing {
    /// Time to live: the tuple or value expires after this time
    #[arg(long, value_name = "SECONDS", value_parser = seconds)]
    ttl: Option<Duration>,
    #[command(flatten)]
    lists: Lists,
}

impl Writing {
    pub(crate) fn apply<M: Mode>(
        &self,
        client: &Client,
        space: &Space<M>,
    ) -> Result<Space<M>, Failure> {
        let space = self
            .lists
            .apply(space, |names| resolve_all(client, names))?;
        Ok(self
            .ttl
            .iter()
            .fold(space, |space, ttl| space.with_ttl(*ttl)))
    }
}
