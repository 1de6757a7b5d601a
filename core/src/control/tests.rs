//! Tests of the whole control machine.

mod cluster;
mod single_rules;
