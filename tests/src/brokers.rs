//! An interface to the brokers under test that does not depend on where they run.

use std::fmt::Debug;

/// Brokers that workloads and checks reach over HTTP.
pub trait Brokers: Debug + Send + Sync {
    /// Returns the ids of all brokers, running or not.
    fn ids(&self) -> Vec<u32>;

    /// Returns the base address of a broker's client listener.
    fn url(&self, id: u32) -> String;

    /// Returns a number that changes each time the broker is restarted. Returns `None` if the
    /// broker is not running or the number is unknown.
    fn run_of(&self, id: u32) -> Option<u32>;
}
