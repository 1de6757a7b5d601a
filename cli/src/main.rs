//! The `pubsub` program.

use std::process::ExitCode;

/// Brokers handle small requests faster with mimalloc than with the allocators of glibc and musl.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    pubsub_cli::main()
}
