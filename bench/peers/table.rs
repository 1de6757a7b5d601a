//! The results as Markdown tables. Each figure is the median over all rounds. Each ratio is
//! computed per round, and the table shows the median of those ratios.

use super::figures::Figures;
use std::fmt;

/// The names of the build under test and of the baseline build.
pub(crate) const OURS: &str = "Pubsub";
pub(crate) const BEFORE: &str = "Pubsub before";
/// The names of the peers that key ratios refer to.
pub(crate) const NATS_SYNCED: &str = "NATS, synced";
pub(crate) const KAFKA: &str = "Kafka";
/// Threads that use less than this share of the busiest thread's CPU time are not listed.
const THREAD_SHARE_MIN: f64 = 0.1;

/// The result rows, in the order in which they were first measured.
#[derive(Debug, Default)]
pub(crate) struct Table(Vec<Row>);

#[derive(Debug)]
pub(crate) struct Row {
    load: String,
    partitions: u32,
    system: &'static str,
    rounds: Vec<Figures>,
}

pub(crate) type Column = fn(&Figures) -> f64;
pub(crate) const RATE: Column = |it| it.outcome.rate;
pub(crate) const P50: Column = |it| it.outcome.p50;
pub(crate) const P99: Column = |it| it.outcome.p99;

impl Row {
    pub(crate) fn values(&self, column: Column) -> Vec<f64> {
        self.rounds.iter().map(column).collect()
    }

    pub(crate) fn median(&self, column: Column) -> f64 {
        median(self.values(column))
    }

    /// Returns the busy threads with their median nanoseconds per byte, the busiest first.
    fn threads(&self) -> Vec<(&str, f64)> {
        let per_byte = |name: &str| {
            let rounds = self
                .rounds
                .iter()
                .map(|round| round.threads.get(name).copied().unwrap_or_default());
            median(rounds.collect())
        };
        let names = self.rounds[0].threads.keys();
        let mut threads: Vec<_> = names.map(|name| (name.as_str(), per_byte(name))).collect();
        threads.sort_by(|one, other| other.1.total_cmp(&one.1));

        let busiest = threads.first().map_or(0.0, |(_, ns)| *ns);
        threads.retain(|(_, ns)| *ns > THREAD_SHARE_MIN * busiest);
        threads
    }

    /// Returns one ratio per round: this row's value in `column`, divided by the value of `other`
    /// in the same round. Comparing within a round cancels out changes in the machine's speed over
    /// time.
    pub(crate) fn ratios(&self, other: &Self, column: Column) -> Vec<f64> {
        self.rounds
            .iter()
            .zip(&other.rounds)
            .map(|(ours, theirs)| column(ours) / column(theirs))
            .collect()
    }

    fn ratio(&self, other: &Self, column: Column) -> String {
        let ratio = median(self.ratios(other, column));
        if ratio.is_finite() {
            format!("{ratio:.2}")
        } else {
            String::new()
        }
    }
}

pub(crate) fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    let middle = values.len() / 2;
    if values.len().is_multiple_of(2) {
        f64::midpoint(values[middle - 1], values[middle])
    } else {
        values[middle]
    }
}

impl Table {
    /// Adds the figures of the next round.
    pub(crate) fn add(
        &mut self,
        load: &str,
        partitions: u32,
        system: &'static str,
        figures: Figures,
    ) {
        match self.position(load, partitions, system) {
            Some(index) => self.0[index].rounds.push(figures),
            None => self.0.push(Row {
                load: load.to_owned(),
                partitions,
                system,
                rounds: vec![figures],
            }),
        }
    }

    fn position(&self, load: &str, partitions: u32, system: &str) -> Option<usize> {
        self.0.iter().position(|row| {
            row.load == load && row.partitions == partitions && row.system == system
        })
    }

    pub(crate) fn row(&self, load: &str, partitions: u32, system: &str) -> Option<&Row> {
        self.position(load, partitions, system)
            .map(|index| &self.0[index])
    }

    fn write_medians(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "| load | partitions | system | records/s | Pubsub ÷ it | ÷ 1 partition | p50 / p99, ms \
             | CPU µs a record: busiest / all | written ÷ payload | memory, MiB |"
        )?;
        writeln!(f, "|---|---|---|---|---|---|---|---|---|---|")?;
        for row in &self.0 {
            let Row {
                load,
                partitions,
                system,
                ..
            } = row;
            let ours = self
                .row(load, *partitions, OURS)
                .filter(|_| *system != OURS);
            let single = self.row(load, 1, system).filter(|_| *partitions != 1);
            writeln!(
                f,
                "| {load} | {partitions} | {system} | {:.0} | {} | {} | {:.2} / {:.2} | {:.2} / {:.2} | {:.2} | {:.0} |",
                row.median(RATE),
                ours.map(|ours| ours.ratio(row, RATE)).unwrap_or_default(),
                single
                    .map(|single| row.ratio(single, RATE))
                    .unwrap_or_default(),
                row.median(P50),
                row.median(P99),
                row.median(|it| it.busiest_us),
                row.median(|it| it.all_us),
                row.median(|it| it.written),
                row.median(|it| it.memory),
            )?;
        }
        Ok(())
    }

    fn write_threads(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "\nThe busiest thread of each name, over all brokers:\n")?;
        writeln!(
            f,
            "| load | partitions | system | thread | CPU ns a byte | MB/s that would fill a core |"
        )?;
        writeln!(f, "|---|---|---|---|---|---|")?;
        for row in &self.0 {
            let Row {
                load,
                partitions,
                system,
                ..
            } = row;
            for (thread, ns) in row.threads() {
                writeln!(
                    f,
                    "| {load} | {partitions} | {system} | {thread} | {ns:.2} | {:.0} |",
                    1e3 / ns
                )?;
            }
        }
        Ok(())
    }

    fn write_changes(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "\n{OURS} ÷ {BEFORE}, medians of the rounds' ratios:\n")?;
        writeln!(
            f,
            "| load | partitions | records/s | in each round | p50 | p99 | CPU a record | written |"
        )?;
        writeln!(f, "|---|---|---|---|---|---|---|---|")?;
        for before in self.0.iter().filter(|row| row.system == BEFORE) {
            let Row {
                load, partitions, ..
            } = before;
            let Some(ours) = self.row(load, *partitions, OURS) else {
                continue;
            };
            let rounds: Vec<String> = ours
                .ratios(before, RATE)
                .iter()
                .map(|it| format!("{it:.2}"))
                .collect();
            let [rate, p50, p99, cpu, written] = [RATE, P50, P99, |it| it.all_us, |it| it.written]
                .map(|column| ours.ratio(before, column));
            // Read loads cause almost no writes, so their write ratio would be noise.
            let written = if before.median(|it| it.written) < 0.01 {
                ""
            } else {
                &written
            };
            let rounds = rounds.join(" ");
            writeln!(
                f,
                "| {load} | {partitions} | {rate} | {rounds} | {p50} | {p99} | {cpu} | {written} |"
            )?;
        }
        Ok(())
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.write_medians(f)?;
        if self.0.iter().any(|row| row.system == BEFORE) {
            self.write_changes(f)?;
        }
        if self.0.iter().any(|row| !row.threads().is_empty()) {
            self.write_threads(f)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn figures(rate: f64) -> Figures {
        Figures::example(rate, 1.0, 2.0)
    }

    #[test]
    fn threads_are_listed_busiest_first_with_the_rate_that_saturates_them() {
        let mut table = Table::default();
        let threads = [("idle", 0.001), ("rewriter", 1.0), ("writer", 4.0)];
        let threads = threads.map(|(name, ns)| (name.to_owned(), ns)).into();
        table.add(
            "load",
            1,
            OURS,
            Figures {
                threads,
                ..figures(1.0)
            },
        );
        let text = table.to_string();
        let rows = "| load | 1 | Pubsub | writer | 4.00 | 250 |\n| load | 1 | Pubsub | rewriter | 1.00 | 1000 |\n";
        assert!(text.ends_with(rows), "{text}");
    }

    #[test]
    fn rows_hold_medians_and_ratios_to_pubsub_and_to_one_partition() {
        let mut table = Table::default();
        for rate in [100.0, 900.0, 200.0] {
            table.add("load", 1, OURS, figures(rate));
            table.add("load", 1, "theirs", figures(rate / 2.0));
            table.add("load", 100, OURS, figures(rate / 4.0));
        }
        let text = table.to_string();
        assert!(
            text.contains(
                "| load | 1 | Pubsub | 200 |  |  | 1.00 / 2.00 | 3.00 / 4.00 | 5.00 | 6 |"
            ),
            "{text}"
        );
        assert!(
            text.contains("| load | 1 | theirs | 100 | 2.00 |  |"),
            "{text}"
        );
        assert!(
            text.contains("| load | 100 | Pubsub | 50 |  | 0.25 |"),
            "{text}"
        );
    }

    #[test]
    fn builds_are_compared_round_by_round() {
        let mut table = Table::default();
        // The median of the per-round ratios is 2, whereas the ratio of the medians would be 0.5.
        for (ours, before) in [(100.0, 50.0), (200.0, 400.0), (900.0, 450.0)] {
            table.add("load", 1, OURS, figures(ours));
            table.add("load", 1, BEFORE, figures(before));
        }
        let text = table.to_string();
        assert!(
            text.contains("| load | 1 | 2.00 | 2.00 0.50 2.00 | 1.00 |"),
            "{text}"
        );
    }
}
