//! A preloaded library that runs a test, and every program that it starts, deterministically.
//!
//! Processes and threads are real, but only the thread that holds the *turn* runs. The seed chooses
//! the next one, and time passes only when all of them wait. TCP exists only in memory. Files are
//! real, but syncs are not.
//!
//! `world` is that state and its rules, in safe code. It lives in `memory` that all processes
//! share. `calls` replaces the functions of the C library through which programs reach it.

#![cfg(all(
    target_os = "linux",
    target_arch = "x86_64",
    target_env = "gnu",
    not(test)
))]

mod calls;
mod memory;
pub mod protocol;
mod startup;
mod turn;
#[forbid(unsafe_code)]
mod world;
