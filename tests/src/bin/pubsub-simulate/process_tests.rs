//! Runs the tests of an ordinary test program in the simulation, except those in
//! `tests/real-processes.txt`. The tests of a module share one simulation, as they share clusters.

use anyhow::{Result, ensure};
use pubsub_tests::simulation::launch::{Launch, obstacle, on_every_core};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

const DIRECTORY: &str = env!("CARGO_MANIFEST_DIR");
/// The options that run the named tests, and no others.
const EXACTLY: [&str; 2] = ["--exact", "--include-ignored"];

#[derive(clap::Args)]
pub(crate) struct Tests {
    /// Run only one kind of test
    #[arg(long)]
    only: Option<Backend>,
    /// Seed of every simulation
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// The test program
    program: PathBuf,
    /// Its arguments that select tests
    #[arg(last = true)]
    filters: Vec<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Backend {
    Simulated,
    Real,
}

impl Tests {
    /// Returns whether all tests passed.
    pub(crate) fn run(&self) -> Result<bool> {
        let listed = std::fs::read_to_string(Path::new(DIRECTORY).join("real-processes.txt"))?;
        let prefixes: Vec<_> = listed
            .lines()
            .filter(|it| !it.is_empty() && !it.starts_with('#'))
            .collect();
        let needs_real =
            |name: &String| obstacle().is_some() || prefixes.iter().any(|it| name.starts_with(it));

        let mut names = self.list(&[])?;
        if !self.filters.iter().any(|filter| filter == "--ignored") {
            let ignored = self.list(&["--ignored"])?;
            names.retain(|name| !ignored.contains(name));
        }
        let (real, simulated): (Vec<_>, Vec<_>) = names.into_iter().partition(needs_real);
        match obstacle() {
            Some(reason) => println!("All tests use real processes, because {reason}."),
            None => println!(
                "{} tests are simulated, and {} use real processes.",
                simulated.len(),
                real.len()
            ),
        }

        let mut has_passed = true;
        if self.only != Some(Backend::Real) && !simulated.is_empty() {
            has_passed &= self.simulate(&simulated)?;
        }
        if self.only != Some(Backend::Simulated) && !real.is_empty() {
            has_passed &= self.command().args(EXACTLY).args(real).status()?.success();
        }
        Ok(has_passed)
    }

    fn simulate(&self, names: &[String]) -> Result<bool> {
        let mut modules: BTreeMap<&str, Vec<&String>> = BTreeMap::new();
        for name in names {
            let module = name.rsplit_once("::").unwrap_or_default().0;
            modules.entry(module).or_default().push(name);
        }

        let has_passed = AtomicBool::new(true);
        on_every_core(modules.into_iter(), |(module, tests)| {
            let mut command = self.command();
            command.arg("--test-threads=1").args(EXACTLY).args(tests);
            command.env("RUST_LIB_BACKTRACE", "0");

            let started = Instant::now();
            let (status, output) = Launch::new(self.seed)?.run(&mut command)?;
            let mut ending = format!("{module} took {:.1?} of real time", started.elapsed());
            if !status.success() {
                has_passed.store(false, Ordering::Relaxed);
                ending += &format!(
                    ", and FAILED: make process NAME={module}:: SEED={}",
                    self.seed
                );
            }
            println!("{}\n{ending}", output.trim_end());
            Ok(())
        })?;
        Ok(has_passed.into_inner())
    }

    fn list(&self, options: &[&str]) -> Result<Vec<String>> {
        let output = self
            .command()
            .arg("--list")
            .args(options)
            .args(&self.filters)
            .output()?;
        ensure!(
            output.status.success(),
            "{}",
            String::from_utf8_lossy(&output.stderr)
        );

        let text = String::from_utf8(output.stdout)?;
        let names = text.lines().filter_map(|line| line.strip_suffix(": test"));
        Ok(names.map(str::to_owned).collect())
    }

    fn command(&self) -> Command {
        let mut command = Command::new(&self.program);
        command.current_dir(DIRECTORY);
        command
    }
}
