//! How long a failed job waits before its next attempt.

use crate::limits::{WORK_RETRY_MS, WORK_RETRY_MS_MAX};
use serde::{Deserialize, Serialize, Serializer};

/// A group's exponential backoff.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Backoff {
    /// The delay after the first failure, in milliseconds.
    pub initial_ms: u64,
    /// The factor by which each further failure lengthens the delay.
    pub multiplier: Multiplier,
    /// The maximum delay, in milliseconds. It also limits the first delay.
    pub max_ms: u64,
}

impl Default for Backoff {
    fn default() -> Self {
        Self {
            initial_ms: WORK_RETRY_MS,
            multiplier: Multiplier::default(),
            max_ms: WORK_RETRY_MS_MAX,
        }
    }
}

impl Backoff {
    pub fn new(initial_ms: u64, multiplier: Multiplier, max_ms: u64) -> Self {
        Self {
            initial_ms,
            multiplier,
            max_ms,
        }
    }

    /// Returns the delay before a job's next attempt, in milliseconds. `attempts` is the number of
    /// attempts that have failed so far.
    pub fn delay_ms(&self, attempts: u32) -> u64 {
        let exponent = i32::try_from(attempts.saturating_sub(1)).unwrap_or(i32::MAX);
        // Cap the factor, because an initial delay of 0 times infinity would be NaN.
        let factor = self.multiplier.0.powi(exponent).min(self.max_ms as f64);
        ((self.initial_ms as f64 * factor).round() as u64).min(self.max_ms)
    }

    /// Returns whether this is the default backoff.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// A backoff multiplier from 1 to 100.
#[derive(Clone, Copy, Debug, PartialEq, Deserialize)]
#[serde(try_from = "f64")]
pub struct Multiplier(f64);

// The value is never NaN.
impl Eq for Multiplier {}

/// The error for a number that is not a valid [`Multiplier`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("use a number from 1 to 100")]
#[non_exhaustive]
pub struct InvalidMultiplier;

impl Multiplier {
    /// Returns the number.
    pub fn get(self) -> f64 {
        self.0
    }
}

impl Default for Multiplier {
    fn default() -> Self {
        Self(4.0)
    }
}

impl TryFrom<f64> for Multiplier {
    type Error = InvalidMultiplier;

    fn try_from(number: f64) -> Result<Self, InvalidMultiplier> {
        if (1.0..=100.0).contains(&number) {
            Ok(Self(number))
        } else {
            Err(InvalidMultiplier)
        }
    }
}

impl Serialize for Multiplier {
    /// Serializes a whole number without a decimal point, for example as `4` rather than `4.0`,
    /// because users write it that way.
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.0.to_string().parse() {
            Ok(whole) => serializer.serialize_u32(whole),
            Err(_) => serializer.serialize_f64(self.0),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn the_delay_grows_by_the_multiplier_up_to_the_maximum() {
        let delays =
            |backoff: Backoff| [1, 2, 3, 6, u32::MAX].map(|attempts| backoff.delay_ms(attempts));
        assert_eq!(
            delays(Backoff::default()),
            [1_000, 4_000, 16_000, 600_000, 600_000]
        );
        let gentle = Backoff {
            initial_ms: 100,
            multiplier: 1.5.try_into().unwrap(),
            max_ms: 500,
        };
        assert_eq!(delays(gentle), [100, 150, 225, 500, 500]);
        assert_eq!(
            delays(Backoff {
                initial_ms: 0,
                ..gentle
            }),
            [0; 5]
        );
        assert_eq!(
            delays(Backoff {
                initial_ms: 900,
                ..gentle
            }),
            [500; 5]
        );
    }

    #[test]
    fn a_multiplier_is_a_json_number_from_1_to_100() {
        for text in ["1", "1.5", "100"] {
            assert_eq!(
                serde_json::to_string(&serde_json::from_str::<Multiplier>(text).unwrap()).unwrap(),
                text
            );
        }
        for text in ["0.99", "-2", "100.5", "\"2\""] {
            assert!(serde_json::from_str::<Multiplier>(text).is_err(), "{text}");
        }
        assert!(Multiplier::try_from(f64::NAN).is_err());
    }

    proptest! {
        #[test]
        fn a_later_attempt_never_waits_less(
            initial_ms in 0..=86_400_000_u64, factor in 1.0..=100.0_f64, max_ms in 0..=86_400_000_u64, attempts in 1..2_000_u32,
        ) {
            let backoff = Backoff { initial_ms, multiplier: factor.try_into().unwrap(), max_ms };
            prop_assert!((backoff.delay_ms(attempts)..=max_ms).contains(&backoff.delay_ms(attempts + 1)));
        }
    }
}
