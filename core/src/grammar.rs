//! Positions and times as people type and read them. The API, the command-line tool and the console
//! all use this grammar. Durations and sizes are in [`crate::amount`].

use crate::amount;
use crate::ids::Offset;
use crate::peer::Start;
use crate::wire::moment::{Unit, time_meant};
use jiff::fmt::temporal::Pieces;
use jiff::tz::{AmbiguousOffset, TimeZone};
use jiff::{Timestamp, Zoned};

const POSITIONS: &str = "use earliest, latest, an offset such as 12503 or 2:12503 (in partition 2), \
    an age such as 2h, or a time such as 2026-05-01T09:00:00Z";
const TIMES: &str =
    "use a time such as 2026-05-01T09:00:00Z, or timestamp:<milliseconds since 1970>";
/// Chooses the timestamps that Kafka's clients see, instead of the time of the append.
const CREATED: &str = "created:";
/// Marks an offset that looks like a time of day.
const OFFSET: &str = "offset:";
/// By how much a time may be in the future, because clocks differ.
const CLOCKS_DIFFER_MS: i64 = 60_000;

/// A place in a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position {
    pub start: Start,
    /// Set for an offset that names its partition.
    pub partition: Option<u32>,
}

impl From<Start> for Position {
    fn from(start: Start) -> Self {
        let partition = None;
        Self { start, partition }
    }
}

/// What the meaning of a text depends on.
#[derive(Clone, Debug)]
pub struct Grammar {
    /// In milliseconds since the Unix epoch.
    pub now_ms: i64,
    /// The zone of a time that names none. Without it, such a time is refused.
    pub zone: Option<TimeZone>,
    /// For a reader, the number of its topic's partitions. `14:30` is then an offset if that
    /// partition exists, and otherwise a time. Whoever deletes or skips records must not guess.
    pub partitions: Option<u32>,
}

impl Grammar {
    pub fn new(now_ms: i64, zone: Option<TimeZone>) -> Self {
        Self {
            now_ms,
            zone,
            partitions: None,
        }
    }

    /// Parses a position.
    ///
    /// # Errors
    /// A message that says what to type instead.
    pub fn position(&self, text: &str) -> Result<Position, String> {
        let start = match text {
            "earliest" | "beginning" => Start::Earliest,
            "latest" | "end" => Start::Latest,
            // Rust would parse `+1` as offset 1, although it looks like a step forward.
            _ if text.starts_with(['+', '-']) => {
                return Err(format!(
                    "an offset or an age cannot have a sign: {POSITIONS}"
                ));
            }
            _ => match (self.offset(text)?, text.strip_prefix(CREATED)) {
                (Some(position), _) => return Ok(position),
                (None, _) if text.starts_with(OFFSET) => {
                    return Err(
                        "use an offset such as 12503, or 2:12503 (in partition 2)".to_owned()
                    );
                }
                (None, Some(time)) => Start::Created(self.age_or_time(time)?),
                (None, None) => Start::Timestamp(self.age_or_time(text)?),
            },
        };
        Ok(start.into())
    }

    /// Refuses a time in the future. It is often yesterday's time of day, or one in another zone, and
    /// would cover all records.
    ///
    /// # Errors
    /// A message that says how far ahead the time is.
    pub fn has_passed(&self, start: Start) -> Result<Start, String> {
        if let Start::Timestamp(ms) | Start::Created(ms) = start
            && let ahead_ms = ms.saturating_sub(self.now_ms)
            && ahead_ms > CLOCKS_DIFFER_MS
        {
            let minutes = ahead_ms / 60_000;
            return Err(format!(
                "the time is {minutes} min in the future: check its date and its time zone"
            ));
        }
        Ok(start)
    }

    /// Parses a time into milliseconds since the Unix epoch.
    ///
    /// # Errors
    /// See [`Self::position`].
    pub fn time(&self, text: &str) -> Result<i64, String> {
        self.time_or(text, TIMES)
    }

    fn offset(&self, text: &str) -> Result<Option<Position>, String> {
        let marked = text.strip_prefix(OFFSET);
        let text = marked.unwrap_or(text);
        let Some((left, right)) = text.split_once(':') else {
            return Ok(number(text).map(|offset| Start::Offset(offset).into()));
        };
        let partition = number(left).and_then(|it| u32::try_from(it).ok());
        let Some((partition, offset)) = partition.zip(number(right)) else {
            return Ok(None);
        };

        let could_be_time = marked.is_none() && partition < 24 && right.len() == 2 && offset < 60;
        let is_padded = |part: &str| part.len() > 1 && part.starts_with('0');
        match self.partitions {
            _ if is_padded(left) || is_padded(right) => Ok(None),
            None if could_be_time => Err(format!(
                "{text} could be a time or an offset: use {partition:02}:{right}:00 for the time, or \
                 {OFFSET}{text}"
            )),
            Some(count) if partition >= count && could_be_time && left.len() == 2 => Ok(None),
            Some(count) if partition >= count => Err(format!("there is no partition {partition}")),
            Some(_) | None => Ok(Some(Position {
                start: Start::Offset(offset),
                partition: Some(partition),
            })),
        }
    }

    fn age_or_time(&self, text: &str) -> Result<i64, String> {
        match amount::milliseconds_or_zero(text) {
            Some(age_ms) => Ok(self.now_ms.saturating_sub_unsigned(age_ms).max(0)),
            None => self.time_or(text, POSITIONS),
        }
    }

    fn time_or(&self, text: &str, advice: &str) -> Result<i64, String> {
        if let Some(digits) = text.strip_prefix("timestamp:") {
            return unix_ms(digits.parse().map_err(|_| TIMES)?);
        }

        let is_time_of_day = text.as_bytes().get(2) == Some(&b':');
        let date = if is_time_of_day { "1970-01-01T" } else { "" };
        let full = format!("{date}{}", text.replace(" UTC", "Z"));
        let pieces = Pieces::parse(&full).map_err(|_| advice)?;
        if pieces.time_zone_annotation().is_some() {
            let zoned = full.parse::<Zoned>().ok().filter(|_| !is_time_of_day);
            return Ok(zoned.ok_or(advice)?.timestamp().as_millisecond());
        }

        let zone = pieces.to_numeric_offset().map(TimeZone::fixed);
        let zone = zone.or_else(|| self.zone.clone());
        let zone = zone.ok_or("add the time's zone, as in 2026-05-01T09:00:00Z")?;
        let date = match Timestamp::from_millisecond(self.now_ms) {
            Ok(now) if is_time_of_day => zone.to_datetime(now).date(),
            Ok(_) | Err(_) => pieces.date(),
        };

        let local = date.to_datetime(pieces.time().unwrap_or_default());
        let ambiguous = zone.to_ambiguous_timestamp(local);
        let offsets = ambiguous.offset();
        let ms = ambiguous.compatible().map_err(|_| advice)?.as_millisecond();
        match offsets {
            // A day exists even if its clocks change at midnight.
            _ if pieces.time().is_none() => Ok(ms),
            AmbiguousOffset::Unambiguous { .. } => Ok(ms),
            AmbiguousOffset::Gap { .. } => Err(format!("the time {text} does not exist")),
            AmbiguousOffset::Fold { .. } => Err(format!(
                "the time {text} occurs twice: add its zone, as in {}",
                shown(ms, &zone)
            )),
        }
    }
}

/// Parses digits, which tables group with commas.
fn number(text: &str) -> Option<Offset> {
    let mut groups = text.split(',');
    let first = groups.next()?;
    let is_grouped = |group: &str| group.len() == 3 && (1..=3).contains(&first.len());
    let digits = text.replace(',', "");
    let is_valid = groups.all(is_grouped) && digits.bytes().all(|it| it.is_ascii_digit());
    digits.parse().ok().filter(|_| is_valid)
}

fn unix_ms(number: i64) -> Result<i64, String> {
    match time_meant(number.into()) {
        None | Some((Unit::Milliseconds, _)) => Ok(number),
        Some((unit, meant)) => Err(format!(
            "the timestamp appears to be in {unit:?}, but it must be in milliseconds since 1970: \
             use timestamp:{meant}"
        )
        .to_lowercase()),
    }
}

/// Formats a time with its zone, to the second.
pub fn shown(ms: i64, zone: &TimeZone) -> String {
    let Ok(time) = Timestamp::from_millisecond(ms) else {
        return format!("timestamp:{ms}");
    };
    let time = time.to_zoned(zone.clone());
    match time.offset().is_zero() {
        true => time.strftime("%Y-%m-%d %H:%M:%SZ").to_string(),
        false => time.strftime("%Y-%m-%d %H:%M:%S%:z").to_string(),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use proptest::prelude::*;

    fn ms(time: &str) -> i64 {
        time.parse::<Timestamp>().unwrap().as_millisecond()
    }

    fn berlin() -> Grammar {
        Grammar::new(
            ms("2026-12-01T23:30:00Z"),
            TimeZone::get("Europe/Berlin").ok(),
        )
    }

    #[test]
    fn a_time_is_in_the_zone_that_it_names_or_else_in_the_local_one() {
        for (text, time) in [
            ("2026-05-01", "2026-04-30T22:00:00Z"),
            ("2026-05-01 14:30", "2026-05-01T12:30:00Z"),
            ("2026-05-01T14:30:05.123456Z", "2026-05-01T14:30:05.123Z"),
            ("2026-05-01 14:30:05 UTC", "2026-05-01T14:30:05Z"),
            ("2026-05-01 14:30:05.5-03:30", "2026-05-01T18:00:05.5Z"),
            ("2026-05-01T09:00[Asia/Tokyo]", "2026-05-01T00:00:00Z"),
            ("2026-10-25 02:30+01:00", "2026-10-25T01:30:00Z"),
            ("00:10:00", "2026-12-01T23:10:00Z"),
            ("00:10", "2026-12-01T23:10:00Z"),
            ("23:10:00Z", "2026-12-01T23:10:00Z"),
            ("1h30m", "2026-12-01T22:00:00Z"),
            ("timestamp:1777645800000", "2026-05-01T14:30:00Z"),
        ] {
            let start = |text: &str| berlin().position(text).map(|it| it.start);
            assert_eq!(start(text), Ok(Start::Timestamp(ms(time))), "{text}");
            assert_eq!(
                start(&format!("created:{text}")),
                Ok(Start::Created(ms(time)))
            );
        }
    }

    #[test]
    fn what_is_invalid_or_ambiguous_is_refused_with_advice() {
        let garbage = [
            "",
            "soon",
            "10 m",
            "10w",
            "1.5h",
            "2:125:03",
            "1,23",
            "2026-02-30",
        ];
        let foreign = [
            "2026-05-01 14:30 CST",
            "05/01/2026",
            "2:30 pm",
            "2026-05-01T09:00[Asia/Nowhere]",
        ];
        let invalid = garbage
            .iter()
            .chain(&foreign)
            .map(|text| (*text, POSITIONS));
        for (text, advice) in invalid.chain([
            ("99999999999999999999", POSITIONS),
            ("-5", "cannot have a sign"),
            ("+10m", "cannot have a sign"),
            ("timestamp:", TIMES),
            ("timestamp:1797646553", "in seconds"),
            ("timestamp:1797646553000000", "use timestamp:1797646553000"),
            ("14:30", "could be a time or an offset"),
            ("2:30", "use 02:30:00 for the time, or offset:2:30"),
            ("2026-03-29 02:30", "does not exist"),
            ("2026-10-25 02:30", "as in 2026-10-25 02:30:00+02:00"),
            ("23:10:00", "1360 min in the future"),
        ]) {
            let parsed = berlin().position(text);
            let error = parsed
                .and_then(|it| berlin().has_passed(it.start))
                .unwrap_err();
            assert!(error.contains(advice), "{text}: {error}");
        }
        let zoneless = Grammar::new(0, None).position("2026-05-01T09:00:00");
        assert!(zoneless.unwrap_err().contains("zone"));
    }

    #[test]
    fn only_a_reader_decides_between_an_offset_and_a_time_by_its_partitions() {
        let mut reader = berlin();
        reader.partitions = Some(3);
        let offset = |grammar: &Grammar, text| {
            let position = grammar.position(text).unwrap();
            (position.partition, position.start)
        };
        assert_eq!(
            offset(&berlin(), "2:12,503"),
            (Some(2), Start::Offset(12_503))
        );
        assert_eq!(offset(&berlin(), "250"), (None, Start::Offset(250)));
        assert_eq!(
            offset(&berlin(), "offset:14:30"),
            (Some(14), Start::Offset(30))
        );
        assert_eq!(offset(&reader, "2:30"), (Some(2), Start::Offset(30)));
        assert_eq!(
            offset(&reader, "14:30"),
            (None, Start::Timestamp(ms("2026-12-02T13:30:00Z")))
        );
        assert_eq!(
            reader.position("3:7"),
            Err("there is no partition 3".to_owned())
        );
    }

    proptest! {
        #[test]
        fn what_is_printed_can_be_typed_back(
            seconds in 1_000_000_000..4_000_000_000_i64,
            zone in prop::sample::select(&["UTC", "Europe/Berlin", "America/St_Johns"]),
        ) {
            let (ms, elsewhere) = (seconds * 1_000, Grammar::new(0, None));
            prop_assert_eq!(elsewhere.time(&shown(ms, &TimeZone::get(zone).unwrap())), Ok(ms));
            let offset = Start::Offset(ms.cast_unsigned());
            for start in [Start::Earliest, Start::Latest, Start::Timestamp(ms), Start::Created(ms), offset] {
                prop_assert_eq!(elsewhere.position(&start.to_string()), Ok(start.into()));
            }
        }
    }
}
