//! Positions and times on the command line, in this machine's time zone.

use jiff::Timestamp;
use jiff::civil::Date;
use jiff::tz::TimeZone;
use pubsub_client::consumer::Start;
use pubsub_core::grammar::{self, Grammar, Position};
use pubsub_core::peer;
use pubsub_core::wire::moment::time_meant;
use std::time::SystemTime;

const SIGNED: &str = "an offset or a duration cannot have a sign; to move a group relative to its \
    current offset, use `pubsub group reset --shift-by`";

/// A position, as the client takes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Place {
    pub(crate) start: Start,
    /// Whether a time refers to the timestamps that producers set.
    pub(crate) by_created: bool,
    partition: Option<u32>,
}

impl Place {
    /// Returns the partition that the position or else `--partition` names.
    pub(crate) fn partition(self, option: Option<u32>) -> Result<Option<u32>, &'static str> {
        match (self.partition, option) {
            (Some(one), Some(other)) if one != other => {
                Err("the position and --partition name different partitions")
            }
            (named, option) => Ok(named.or(option)),
        }
    }

    /// Like [`Self::to_parameter`], but without the partition.
    pub(crate) fn start_parameter(self) -> String {
        self.start.to_parameter_by(self.by_created)
    }

    /// Returns the position in a form that does not depend on the time or the zone.
    pub(crate) fn to_parameter(self) -> String {
        let start = self.start_parameter();
        match self.partition {
            Some(partition) => format!("offset:{partition}:{start}"),
            None => start,
        }
    }
}

fn local() -> Grammar {
    Grammar::new(Timestamp::now().as_millisecond(), Some(TimeZone::system()))
}

/// Parses a position in a topic. A time must not be in the future.
///
/// # Errors
/// Returns a message that says what to type instead.
pub(crate) fn place(text: &str) -> Result<Place, String> {
    if text.starts_with(['+', '-']) {
        return Err(SIGNED.to_owned());
    }
    let grammar = local();
    let Position { start, partition } = grammar.position(text)?;
    let by_created = matches!(start, peer::Start::Created(_));
    let start = match grammar.has_passed(start)? {
        peer::Start::Earliest => Start::Earliest,
        peer::Start::Latest => Start::Latest,
        peer::Start::Offset(offset) => Start::Offset(offset),
        peer::Start::Timestamp(ms) | peer::Start::Created(ms) => Start::Timestamp(ms),
    };
    Ok(Place {
        start,
        by_created,
        partition,
    })
}

/// Parses a time.
///
/// # Errors
/// See [`place`].
pub(crate) fn moment(text: &str) -> Result<SystemTime, String> {
    let time = Timestamp::from_millisecond(local().time(text)?);
    time.map(SystemTime::from)
        .map_err(|error| error.to_string())
}

/// Parses a time in the past, or a duration before now, as milliseconds since 1970.
///
/// # Errors
/// See [`place`].
pub(crate) fn past(text: &str) -> Result<i64, String> {
    match local().position(text)?.start {
        peer::Start::Timestamp(ms) if ms <= Timestamp::now().as_millisecond() => Ok(ms),
        peer::Start::Timestamp(ms) => Err(format!("{} is in the future", shown(ms))),
        _ => Err("use a duration such as 10m, or a time such as 2026-05-01T09:00:00".to_owned()),
    }
}

/// Returns a hint if an implausibly large offset looks like a timestamp or a date.
pub(crate) fn meant_as(offset: u64) -> Option<String> {
    if let Some((_, ms)) = time_meant(offset.into()) {
        return Some(format!(
            "if you meant the time {}, use timestamp:{ms}",
            shown(ms)
        ));
    }
    let date = Date::strptime("%Y%m%d", offset.to_string()).ok()?;
    (1970..2100)
        .contains(&date.year())
        .then(|| format!("if you meant a date, use {date}"))
}

/// Formats a timestamp for display.
pub(crate) fn shown(ms: i64) -> String {
    grammar::shown(ms, &TimeZone::system())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn brokers_read_a_place_as_it_was_meant() {
        for text in [
            "earliest",
            "250",
            "2:12503",
            "offset:2:30",
            "created:2h",
            "2026-05-01 09:00",
        ] {
            let typed = place(text).unwrap();
            assert_eq!(place(&typed.to_parameter()), Ok(typed), "{text}");
        }
    }

    #[test]
    fn an_offset_beyond_the_end_may_have_been_a_time() {
        for number in [1_797_646_553, 1_797_646_553_000] {
            let said = meant_as(number).unwrap();
            assert!(said.contains("use timestamp:1797646553000"), "{said}");
        }
        assert_eq!(
            meant_as(20_260_501).as_deref(),
            Some("if you meant a date, use 2026-05-01")
        );
        assert_eq!(meant_as(5_000), None);
    }
}
