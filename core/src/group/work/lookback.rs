//! The duration in Kafka's `by_duration:PnDTnHnMn.nS`.

use jiff::SpanRelativeTo;
use jiff::fmt::temporal::SpanParser;
use serde::{Deserialize, Serialize};

/// How long before its creation a share consumer's queue starts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lookback {
    /// The duration as it was written, which is how Kafka describes it.
    pub text: String,
    pub ms: i64,
}

impl Lookback {
    /// Parses an ISO 8601 duration. Like Kafka, rejects a negative one, units above days, and
    /// fractions of units other than seconds.
    pub fn parse(text: &str) -> Option<Self> {
        let upper = text.to_ascii_uppercase();
        let (date, time) = upper.split_once('T').unwrap_or((upper.as_str(), ""));
        if date.contains(['Y', 'M', 'W']) || (time.contains(['.', ',']) && !time.ends_with('S')) {
            return None;
        }

        let span = SpanParser::new().parse_span(text).ok()?;
        if span.is_negative() {
            return None;
        }

        let duration = span.to_duration(SpanRelativeTo::days_are_24_hours()).ok()?;
        Some(Self {
            text: text.to_owned(),
            ms: i64::try_from(duration.as_millis()).ok()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_has_days_hours_minutes_and_seconds() {
        for (text, ms) in [
            ("P2DT3H4M5.678S", 183_845_678),
            ("P400D", 34_560_000_000),
            ("PT90M", 5_400_000),
            ("+pt1,5s", 1_500),
            ("PT0S", 0),
            ("-PT0S", 0),
        ] {
            assert_eq!(Lookback::parse(text).map(|it| it.ms), Some(ms), "{text}");
        }
    }

    #[test]
    fn what_kafka_rejects_is_rejected() {
        let malformed = ["", "P", "PT", "P1DT", "1h", " PT1H", "PT1S1H", "PT1"];
        let negative = ["-PT1H", "PT-1H", "-PT0.000000001S"];
        let units = ["P1Y", "P1M", "p1w", "P0Y1D"];
        let fractions = ["P1.5D", "PT1.5H", "PT1,5M", "PT0.1234567891S"];
        for text in [&malformed[..], &negative, &units, &fractions].concat() {
            assert_eq!(Lookback::parse(text), None, "{text}");
        }
    }
}
