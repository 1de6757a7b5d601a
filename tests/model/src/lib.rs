//! Models of Pubsub's two core protocols: the election with its metadata register, and the
//! replication of a partition. The models are small enough to explore every state within bounds. A
//! third model covers pipelined replication requests, and a fourth shows why the classic Bully
//! algorithm is not enough.
//!
//! Each model is checked in two ways. With the correct rules, no property may be violated. With one
//! rule deliberately broken, the checker must find a violation. The second check shows that the
//! model is able to find bugs at all. `tests/README.md` describes the models.

pub mod bully;
pub mod checks;
pub mod election;
pub mod explore;
pub mod pipeline;
pub mod replication;
