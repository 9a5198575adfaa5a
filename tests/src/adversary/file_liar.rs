//! The lies of a replica on connections for files.

use bts_core::crypto::sign::Signer;
use bts_core::file::{FileReply, FileRequest, Lack};
use bts_replica::lie_about_files;

use crate::kit::rng::Rng;

/// How a faulty replica answers requests about files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileLiar {
    /// It signs for all files at once, sends wrong bytes, and reports that it has copied everything.
    Forges,
    /// It signs and reports like the first, but says that it lacks each block, for this reason.
    Withholds(Lack),
    /// It signs like the first, and answers nothing else.
    Silent,
}

impl FileLiar {
    pub fn draw(rng: &mut Rng) -> Self {
        let lack = rng.one_of([Lack::Absent, Lack::Behind, Lack::Lost]);
        rng.one_of([Self::Forges, Self::Withholds(lack), Self::Silent])
    }

    /// Returns the reply to a request. `None` means that the replica ends the connection.
    pub fn reply(self, signer: &Signer, request: &FileRequest) -> Option<FileReply> {
        match (self, request) {
            (Self::Withholds(lack), FileRequest::Get(..)) => Some(FileReply::Lacks(lack)),
            (Self::Forges | Self::Withholds(_), _) | (Self::Silent, FileRequest::Put { .. }) => {
                Some(lie_about_files(signer, request))
            }
            (Self::Silent, _) => None,
        }
    }
}
