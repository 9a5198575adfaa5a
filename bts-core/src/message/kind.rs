//! The kinds of requests, as metrics and traces name them.

use super::ClientBody;

/// The kind of a request. `Other` stands for those about sessions, and those without a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RequestKind {
    Out,
    Read,
    StillEmpty,
    WriteBack,
    Take,
    Fetch,
    Get,
    List,
    Watch,
    Inspect,
    Other,
}

impl RequestKind {
    pub const ALL: [Self; 11] = [
        Self::Out,
        Self::Read,
        Self::StillEmpty,
        Self::WriteBack,
        Self::Take,
        Self::Fetch,
        Self::Get,
        Self::List,
        Self::Watch,
        Self::Inspect,
        Self::Other,
    ];

    pub fn of(body: &ClientBody) -> Self {
        match body {
            ClientBody::Out { .. } => Self::Out,
            ClientBody::Read(_) => Self::Read,
            ClientBody::StillEmpty { .. } => Self::StillEmpty,
            ClientBody::WriteBack { .. } => Self::WriteBack,
            ClientBody::Take(_) => Self::Take,
            ClientBody::Fetch { .. } => Self::Fetch,
            ClientBody::Get { .. } => Self::Get,
            ClientBody::List { .. } => Self::List,
            ClientBody::Watch(_) => Self::Watch,
            ClientBody::Inspect => Self::Inspect,
            ClientBody::RemovalHint { .. }
            | ClientBody::Cancel { .. }
            | ClientBody::EndSession(_)
            | ClientBody::Sessions => Self::Other,
        }
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Out => "out",
            Self::Read => "read",
            Self::StillEmpty => "still_empty",
            Self::WriteBack => "write_back",
            Self::Take => "take",
            Self::Fetch => "fetch",
            Self::Get => "get",
            Self::List => "list",
            Self::Watch => "watch",
            Self::Inspect => "inspect",
            Self::Other => "other",
        }
    }
}
