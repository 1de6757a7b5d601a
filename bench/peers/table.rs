//! The results as Markdown tables. Each figure is the median over all rounds. Each ratio is
//! computed per round, and the table shows the median of those ratios.

use super::figures::Figures;
use std::fmt;

/// The names of the build under test and of the baseline build.
pub(crate) const OURS: &str = "Pubsub";
pub(crate) const BEFORE: &str = "Pubsub before";

/// The result rows, in the order in which they were first measured.
#[derive(Debug, Default)]
pub(crate) struct Table(Vec<Row>);

#[derive(Debug)]
struct Row {
    load: String,
    partitions: u32,
    system: &'static str,
    rounds: Vec<Figures>,
}

type Column = fn(&Figures) -> f64;
const RATE: Column = |it| it.outcome.rate;
const P50: Column = |it| it.outcome.p50;
const P99: Column = |it| it.outcome.p99;

impl Row {
    fn median(&self, column: Column) -> f64 {
        median(self.rounds.iter().map(column).collect())
    }

    /// Returns one ratio per round: this row's value in `column`, divided by the value of `other`
    /// in the same round. Comparing within a round cancels out changes in the machine's speed over
    /// time.
    fn ratios(&self, other: &Self, column: Column) -> Vec<f64> {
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

fn median(mut values: Vec<f64>) -> f64 {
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

    fn row(&self, load: &str, partitions: u32, system: &str) -> Option<&Row> {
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
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::figures::Outcome;
    use super::*;

    fn figures(rate: f64) -> Figures {
        let outcome = Outcome {
            records: 1,
            rate,
            p50: 1.0,
            p99: 2.0,
        };
        Figures {
            outcome,
            busiest_us: 3.0,
            all_us: 4.0,
            written: 5.0,
            memory: 6.0,
        }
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
