//! The key ratios: the few figures by which a change to the write path is judged. Each compares
//! two measurements of the same run, so it depends little on the machine's speed.

use super::load::{self, Load, Peers};
use super::server::Kind;
use super::table::{BEFORE, Column, KAFKA, NATS_SYNCED, OURS, P50, P99, RATE, Table, median};
use clap::ValueEnum;
use std::fmt;

/// The conditions that `bench/scripts/peers.sh` has set up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Profile {
    /// The machine's own disk and loopback interface.
    Loopback,
    /// Delayed syncs and round trips.
    Cloud,
}

/// What a load's result is divided by.
#[derive(Clone, Copy, Debug)]
enum Divisor {
    Kafka,
    SyncedNats,
    /// The load's own rate on one partition.
    OnePartition,
    /// The latency floor, which divides the median latency.
    Floor,
    /// The p99 without the bulk publisher.
    Alone,
}

struct KeyRatio {
    load: String,
    divisor: Divisor,
    profile: Profile,
}

/// The key ratios that a table has the rows for.
pub(crate) struct Report<'a> {
    pub(crate) table: &'a Table,
    pub(crate) floor_ms: f64,
}

fn key_ratios(profile: Profile) -> Vec<KeyRatio> {
    use Profile::{Cloud, Loopback};
    let bulk = load::in_kafka_protocol(load::BULK);
    let mixed_kafka = load::in_kafka_protocol(load::MIXED);
    let all = [
        (bulk.as_str(), Divisor::Kafka, Cloud),
        (bulk.as_str(), Divisor::Kafka, Loopback),
        (load::MIXED, Divisor::Floor, Cloud),
        (mixed_kafka.as_str(), Divisor::Floor, Cloud),
        (load::MIXED, Divisor::Alone, Cloud),
        (mixed_kafka.as_str(), Divisor::Alone, Cloud),
        (load::PUBLISHERS, Divisor::SyncedNats, Cloud),
        (load::STREAMS, Divisor::SyncedNats, Loopback),
        (load::PUBLISHERS, Divisor::OnePartition, Loopback),
    ];
    all.into_iter()
        .map(|(load, divisor, profile)| KeyRatio {
            load: load.to_owned(),
            divisor,
            profile,
        })
        .filter(|ratio| ratio.profile == profile)
        .collect()
}

/// Returns the loads of a profile's key ratios, without the systems and partition counts that those
/// ratios do not need.
pub(crate) fn loads(profile: Profile) -> Vec<Load> {
    let ratios = key_ratios(profile);
    let narrow = |load: Load| {
        let ratio = ratios.iter().find(|ratio| ratio.load == load.name)?;
        Some(match ratio.divisor {
            Divisor::Kafka => load.against(Peers::Only(Kind::Kafka { sync: false })),
            Divisor::SyncedNats => load
                .against(Peers::Only(Kind::Nats { sync: true }))
                .over(&[1]),
            Divisor::OnePartition | Divisor::Floor | Divisor::Alone => load.against(Peers::None),
        })
    };
    Load::all().into_iter().filter_map(narrow).collect()
}

impl Report<'_> {
    /// Returns the ratio in each round, or `None` if one of its two sides was not measured.
    fn rounds(&self, load: &str, divisor: Divisor, build: &str) -> Option<Vec<f64>> {
        let row = |load: &str, partitions, system: &str| self.table.row(load, partitions, system);
        let divide = |partitions, other, column: Column| {
            Some(row(load, partitions, build)?.ratios(other, column))
        };
        match divisor {
            Divisor::Kafka => divide(1, row(load, 1, KAFKA)?, RATE),
            Divisor::SyncedNats => divide(1, row(load, 1, NATS_SYNCED)?, RATE),
            Divisor::OnePartition => divide(100, row(load, 1, build)?, RATE),
            Divisor::Alone => divide(1, row(&load::alone(load), 1, build)?, P99),
            Divisor::Floor => {
                let alone = row(&load::alone(load), 1, build).or_else(|| row(load, 1, build))?;
                Some(
                    alone
                        .values(P50)
                        .iter()
                        .map(|p50| p50 / self.floor_ms)
                        .collect(),
                )
            }
        }
    }

    /// Returns the key ratios of both profiles, and the floor for the plain latency loads too.
    fn candidates() -> Vec<(String, Divisor)> {
        let mut all: Vec<_> = [Profile::Cloud, Profile::Loopback]
            .into_iter()
            .flat_map(key_ratios)
            .map(|ratio| (ratio.load, ratio.divisor))
            .collect();
        all.push((load::LATENCY.to_owned(), Divisor::Floor));
        all.push((load::in_kafka_protocol(load::LATENCY), Divisor::Floor));
        all
    }
}

impl fmt::Display for Report<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut lines = Vec::new();
        for (load, divisor) in Self::candidates() {
            for build in [OURS, BEFORE] {
                let Some(rounds) = self.rounds(&load, divisor, build) else {
                    continue;
                };
                let each: Vec<String> = rounds.iter().map(|ratio| format!("{ratio:.2}")).collect();
                let line = format!(
                    "| {load} | {divisor} | {build} | {:.2} | {} |",
                    median(rounds),
                    each.join(" ")
                );
                // A ratio may belong to both profiles.
                if !lines.contains(&line) {
                    lines.push(line);
                }
            }
        }

        if lines.is_empty() {
            return Ok(());
        }
        writeln!(
            f,
            "\n| load | key ratio | build | median | in each round |\n|---|---|---|---|---|"
        )?;
        writeln!(f, "{}", lines.join("\n"))
    }
}

impl fmt::Display for Profile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Loopback => "loopback",
            Self::Cloud => "cloud",
        })
    }
}

impl fmt::Display for Divisor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Kafka => "records/s ÷ Kafka without sync",
            Self::SyncedNats => "records/s ÷ synced NATS",
            Self::OnePartition => "100 partitions ÷ 1",
            Self::Floor => "p50 alone ÷ the floor",
            Self::Alone => "p99 beside the bulk publisher ÷ alone",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::figures::Figures;
    use super::*;

    fn report(table: &Table) -> String {
        Report {
            table,
            floor_ms: 5.0,
        }
        .to_string()
    }

    #[test]
    fn every_key_ratio_has_its_load() {
        for profile in [Profile::Cloud, Profile::Loopback] {
            let loads = loads(profile);
            for ratio in key_ratios(profile) {
                assert!(
                    loads.iter().any(|load| load.name == ratio.load),
                    "{}",
                    ratio.load
                );
            }
        }
    }

    #[test]
    fn the_mixed_load_is_divided_by_the_floor_and_by_its_own_round_alone() {
        let mut table = Table::default();
        for (alone, beside) in [(10.0, 20.0), (40.0, 20.0), (15.0, 90.0)] {
            table.add(
                &load::alone(load::MIXED),
                1,
                OURS,
                Figures::example(1e3, 8.0, alone),
            );
            table.add(load::MIXED, 1, OURS, Figures::example(1e3, 9.0, beside));
        }
        let text = report(&table);
        assert!(text.contains("÷ the floor | Pubsub | 1.60 |"), "{text}");
        assert!(
            text.contains("÷ alone | Pubsub | 2.00 | 2.00 0.50 6.00 |"),
            "{text}"
        );
    }

    #[test]
    fn both_builds_are_divided_by_the_peer_and_unmeasured_ratios_are_left_out() {
        let mut table = Table::default();
        let bulk = load::in_kafka_protocol(load::BULK);
        for (system, rate) in [(OURS, 90.0), (BEFORE, 50.0), (KAFKA, 100.0)] {
            table.add(&bulk, 1, system, Figures::example(rate, 1.0, 2.0));
        }
        table.add(load::STREAMS, 1, OURS, Figures::example(1.0, 1.0, 2.0));
        let text = report(&table);
        assert!(text.contains("| Pubsub | 0.90 |"), "{text}");
        assert!(text.contains("| Pubsub before | 0.50 |"), "{text}");
        assert_eq!(text.matches("records/s ÷").count(), 2, "{text}");
    }
}
