//! Models of Pubsub's two core protocols: the election with its metadata register, and the
//! replication of a partition. They are small enough to explore every state within bounds. A third
//! model shows why the classic Bully algorithm is not enough.
//!
//! Each model is checked with its correct rules, and then no property may be violated. It is also
//! checked with one rule weakened, and then the checker must find a violation, because a model that
//! cannot find a bug proves nothing. `tests/README.md` describes the models.

pub mod bully;
pub mod checks;
pub mod election;
pub mod explore;
pub mod replication;
