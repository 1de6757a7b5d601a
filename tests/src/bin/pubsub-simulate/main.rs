//! Runs whole brokers under deterministic simulation. `make simulate` and `make process` call this
//! program, and `tests/README.md` describes both.

#![allow(clippy::print_stdout, clippy::unwrap_used)]

mod model;
mod process_tests;
mod sample;
mod search;
mod shrink;
mod trial;

use anyhow::Result;
use clap::Parser;
use model::plan::Plan;
use std::path::PathBuf;
use std::process::ExitCode;

#[derive(Parser)]
enum Command {
    /// Run one seed, and show its steps
    Seed {
        seed: u64,
        #[command(flatten)]
        options: search::Options,
    },
    /// Run a saved plan, and show its steps
    Plan {
        file: PathBuf,
        #[command(flatten)]
        options: search::Options,
    },
    /// Run many seeds
    Search(search::Search),
    /// Run the saved plans and a fixed sample of seeds
    Sample {
        /// Run only the plans whose names contain one of these texts
        filters: Vec<String>,
    },
    /// Run the tests of a test program in the simulation
    Tests(process_tests::Tests),
    /// Run a plan in this process, and write its report
    #[command(hide = true)]
    Execute {
        plan: PathBuf,
        report: PathBuf,
        logs: Option<PathBuf>,
    },
}

fn main() -> Result<ExitCode> {
    let has_passed = match Command::parse() {
        Command::Seed { seed, options } => search::show(
            &format!("seed-{seed}"),
            &model::workload::plan(seed),
            &options,
        )?,
        Command::Plan { file, options } => {
            let name = file.file_stem().unwrap_or_default().to_string_lossy();
            search::show(&format!("plan-{name}"), &Plan::load(&file)?, &options)?
        }
        Command::Search(search) => search.run()?,
        Command::Sample { filters } => sample::run(&filters)?,
        Command::Tests(tests) => tests.run()?,
        Command::Execute { plan, report, logs } => {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()?;
            let found = runtime.block_on(model::execute(&Plan::load(&plan)?, logs.as_deref()))?;
            std::fs::write(report, serde_json::to_vec(&found)?)?;
            true
        }
    };
    Ok(ExitCode::from(u8::from(!has_passed)))
}
