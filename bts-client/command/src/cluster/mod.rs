//! The commands that show and change the cluster itself. Most of them are for operators.

pub(crate) mod admin;
pub(crate) mod authorities;
pub(crate) mod backup;
pub(crate) mod drops;
pub(crate) mod evidence;
pub(crate) mod join;
mod overrule;
pub(crate) mod progress;
pub(crate) mod rescue;
pub(crate) mod restore;
pub(crate) mod status;
