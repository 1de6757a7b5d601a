//! Parses a position in a topic: a keyword, an offset, a time, or a duration before now.

use crate::work::time_or_zero;
use jiff::civil::{Date, DateTime};
use jiff::tz::TimeZone;
use jiff::{Timestamp, Zoned};
use pubsub_client::consumer::Start;
use pubsub_core::wire::moment::{Unit, time_meant};
use std::time::SystemTime;

const SIGNED: &str = "an offset or a duration cannot have a sign; to move a group relative to its \
    current offset, use `pubsub group reset --shift-by`";

/// Parses a position in a topic.
///
/// # Errors
/// Returns a message that lists the accepted formats.
pub(crate) fn place(text: &str) -> Result<Start, String> {
    match text {
        "earliest" | "beginning" => return Ok(Start::Earliest),
        "latest" | "end" => return Ok(Start::Latest),
        _ => {}
    }
    // Rust would parse `+1` as offset 1, although it looks like a step forward.
    if text.starts_with(['+', '-']) {
        return Err(SIGNED.to_owned());
    }
    if let Some(number) = text.strip_prefix("timestamp:") {
        return milliseconds(number).map(Start::Timestamp);
    }
    let since = |time: Timestamp| Start::Timestamp(time.as_millisecond());
    let read = text.parse().ok().map(Start::Offset);
    read.or_else(|| ago(text).or_else(|| time(text, TimeZone::system())).map(since)).ok_or_else(|| {
        "use earliest, latest, an offset, a time in the past such as 10m or 2h, or a time such as 2026-05-01T09:00:00"
            .to_owned()
    })
}

/// Parses a time, or `timestamp:` followed by milliseconds since 1970.
///
/// # Errors
/// Returns a message that lists the accepted formats.
pub(crate) fn moment(text: &str) -> Result<SystemTime, String> {
    let read = match text.strip_prefix("timestamp:") {
        Some(number) => Timestamp::from_millisecond(milliseconds(number)?).ok(),
        None => time(text, TimeZone::system()),
    };
    let advice = "use a time such as 2026-05-01T09:00:00, or timestamp:<milliseconds since 1970>";
    read.map(SystemTime::from).ok_or_else(|| advice.to_owned())
}

/// Parses a time in the past, or a duration before now, as milliseconds since 1970.
///
/// # Errors
/// Returns a message that lists the accepted formats.
pub(crate) fn past(text: &str) -> Result<i64, String> {
    match place(text) {
        Ok(Start::Timestamp(ms)) if ms <= Timestamp::now().as_millisecond() => Ok(ms),
        Ok(Start::Timestamp(ms)) => Err(format!("{} is in the future", shown(ms))),
        Err(reason) if text.starts_with("timestamp:") => Err(reason),
        Ok(_) | Err(_) => {
            Err("use a duration such as 10m, or a time such as 2026-05-01T09:00:00".to_owned())
        }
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

/// Formats a timestamp for display, in the system's time zone.
pub(crate) fn shown(ms: i64) -> String {
    match Timestamp::from_millisecond(ms) {
        Ok(time) => time
            .to_zoned(TimeZone::system())
            .strftime("%Y-%m-%d %H:%M:%S %Z")
            .to_string(),
        Err(_) => format!("{ms} ms"),
    }
}

fn milliseconds(text: &str) -> Result<i64, String> {
    let number: i64 = text
        .parse()
        .map_err(|_| "use timestamp:<milliseconds since 1970>".to_owned())?;
    match time_meant(number.into()) {
        None | Some((Unit::Milliseconds, _)) => Ok(number),
        Some((Unit::Seconds | Unit::Microseconds | Unit::Nanoseconds, ms)) => Err(format!(
            "the timestamp must be in milliseconds: for {} use timestamp:{ms}",
            shown(ms)
        )),
    }
}

/// Parses a duration with a unit, and returns the time that long ago.
fn ago(text: &str) -> Option<Timestamp> {
    let span = time_or_zero(text).ok()?;
    Timestamp::now().checked_sub(span).ok()
}

/// Parses a time. If the text has no time zone, `zone` applies.
fn time(text: &str, zone: TimeZone) -> Option<Timestamp> {
    let zoned = || text.parse::<Zoned>().ok().map(|time| time.timestamp());
    // Do not parse text with a bracketed time zone, such as `[Europe/Paris]`, as a local time. The
    // local time parser would silently ignore the zone.
    let local = || {
        text.parse::<DateTime>()
            .ok()
            .filter(|_| !text.contains('['))?
            .to_zoned(zone)
            .ok()
    };
    text.parse()
        .ok()
        .or_else(zoned)
        .or_else(|| Some(local()?.timestamp()))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_place_is_a_word_an_offset_or_a_time() {
        assert_eq!(place("earliest"), Ok(Start::Earliest));
        assert_eq!(place("latest"), Ok(Start::Latest));
        assert_eq!(place("250"), Ok(Start::Offset(250)));
        assert_eq!(place("timestamp:1500"), Ok(Start::Timestamp(1_500)));
        assert_eq!(
            place("1970-01-01T02:00:01.5+02:00"),
            Ok(Start::Timestamp(1_500))
        );
        for text in [
            "-1",
            "+1",
            "+10m",
            "",
            "timestamp:",
            "m",
            "10 m",
            "10w",
            "soon",
            "2026-13-01",
        ] {
            assert!(place(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_time_without_a_zone_is_local_and_a_date_is_its_beginning() {
        let berlin = || TimeZone::fixed(jiff::tz::offset(2));
        let at = |text: &str| time(text, berlin()).map(|time| time.to_string());
        assert_eq!(
            at("2026-05-01 09:00").as_deref(),
            Some("2026-05-01T07:00:00Z")
        );
        assert_eq!(
            at("2026-05-01T09:00:00").as_deref(),
            Some("2026-05-01T07:00:00Z")
        );
        assert_eq!(at("2026-05-01").as_deref(), Some("2026-04-30T22:00:00Z"));
        assert_eq!(
            at("2026-05-01T09:00:00Z").as_deref(),
            Some("2026-05-01T09:00:00Z")
        );
        assert_eq!(at("2026-05-01T09:00[Asia/Nowhere]"), None);
    }

    #[test]
    fn how_long_ago_counts_from_now() {
        for (text, seconds) in [("90s", 90), ("10m", 600), ("2h", 7_200), ("3d", 259_200)] {
            let Ok(Start::Timestamp(ms)) = place(text) else {
                panic!("{text}")
            };
            let passed = Timestamp::now().as_millisecond() - ms;
            assert!(
                (seconds * 1_000..seconds * 1_000 + 60_000).contains(&passed),
                "{text}: {passed} ms"
            );
        }
    }

    #[test]
    fn a_time_in_another_unit_than_milliseconds_is_refused_with_what_was_meant() {
        for number in ["1797646553", "1797646553000000", "1797646553000000000"] {
            let said = place(&format!("timestamp:{number}")).unwrap_err();
            assert!(said.contains("use timestamp:1797646553000"), "{said}");
        }
        assert_eq!(
            place("timestamp:1797646553000"),
            Ok(Start::Timestamp(1_797_646_553_000))
        );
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
