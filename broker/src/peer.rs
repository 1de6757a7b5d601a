//! Connections to other brokers: their addresses, signed requests, and links.

mod dns;
pub(crate) mod endpoints;
pub(crate) mod link;
pub(crate) mod patience;
pub(crate) mod pieces;
pub(crate) mod rpc;
pub(crate) mod upgrade;
