//! Contains the parts that several pages share.

pub(super) mod command;
pub(super) mod listing;
pub(super) mod range;
pub(crate) mod row;
pub(super) mod scan;
pub(super) mod strip;
