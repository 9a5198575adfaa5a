//! Single-decree Byzantine consensus: each instance decides one value. In BTS, an instance belongs to a version of an entry, and
//! its values are take requests. Nothing here looks into a tuple, a take request or a message (tests/tests/tidy/imports.rs).
//!
//! Read [`acceptor`] first (the rules of a replica), then [`certificate`] (votes, and what they prove), and then [`promise`],
//! [`choose`] and [`proposal`] (why a later ballot cannot decide another value).

pub mod acceptor;
pub mod ballot;
pub mod certificate;
pub mod choose;
pub mod promise;
pub mod proposal;
pub mod tally;
pub mod value;
