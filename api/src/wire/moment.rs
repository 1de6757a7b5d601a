//! Infers the unit of a Unix timestamp from its magnitude.

use std::ops::Range;

/// The years 2001 to 2099, in seconds since the Unix epoch. To infer the unit of a timestamp, each
/// unit is tried until the resulting time falls within this range.
const SECONDS: Range<i128> = 978_307_200..4_102_444_800;

/// The unit of a Unix timestamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    /// Seconds, as printed by `date +%s`.
    Seconds,
    /// Milliseconds, the unit that Pubsub accepts and returns.
    Milliseconds,
    /// Microseconds, as returned by Python's `time.time_ns() // 1000`.
    Microseconds,
    /// Nanoseconds, as printed by `date +%s%N`.
    Nanoseconds,
}

/// Infers the unit of the Unix timestamp `number`, assuming a time in the years 2001 to 2099.
/// Returns the unit, and the timestamp converted to milliseconds.
pub fn time_meant(number: i128) -> Option<(Unit, i64)> {
    let units = [
        (Unit::Seconds, 1),
        (Unit::Milliseconds, 1_000),
        (Unit::Microseconds, 1_000_000),
        (Unit::Nanoseconds, 1_000_000_000),
    ];
    let (unit, per_second) = units
        .into_iter()
        .find(|(_, per_second)| SECONDS.contains(&(number / per_second)))?;
    Some((unit, i64::try_from(number * 1_000 / per_second).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_of_our_days_is_known_by_its_length() {
        for (number, unit) in [
            (1_797_646_553, Unit::Seconds),
            (1_797_646_553_000, Unit::Milliseconds),
            (1_797_646_553_000_000, Unit::Microseconds),
            (1_797_646_553_000_000_000, Unit::Nanoseconds),
        ] {
            assert_eq!(time_meant(number), Some((unit, 1_797_646_553_000)));
        }
        for number in [
            0,
            -1,
            1_500,
            500_000_000,
            9_999_999_999,
            i128::from(u64::MAX),
        ] {
            assert_eq!(time_meant(number), None, "{number}");
        }
    }
}
