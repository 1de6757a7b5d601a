//! Reading records: from a replica, through polls and streams, and by key.

pub(crate) mod fetch;
pub(crate) mod formats;
pub(crate) mod history;
pub(crate) mod lookup;
pub(crate) mod offsets;
pub(in crate::service) mod overwritten;
pub(crate) mod page;
pub(crate) mod poll;
pub(crate) mod reader;
pub(super) mod scan;
pub(crate) mod selection;
pub(crate) mod stream;
pub(crate) mod tails;
