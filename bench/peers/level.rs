//! Decides whether a series of a soak test is level.

use super::table::median;

/// The fewest values for which a drift can be told from a single outlier.
pub(crate) const VALUES_MIN: usize = 3;

/// How far a level series may vary. Both limits are factors, and apply in either direction.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Tolerance {
    /// Between any value and the median.
    pub(crate) spread: f64,
    /// Between the medians of the first and the last third. It is the tighter limit, and detects a
    /// slow leak.
    pub(crate) drift: f64,
}

/// Returns why `series` is not level, or `None` if it is. Its first third is the warm-up, and is
/// ignored.
pub(crate) fn violation(series: &[f64], tolerance: Tolerance) -> Option<String> {
    let values = after_warm_up(series);
    if values.len() < VALUES_MIN {
        return Some(format!(
            "has only {} values after the warm-up",
            values.len()
        ));
    }

    let middle = median(values.to_vec());
    if let Some(outlier) = values
        .iter()
        .find(|value| !is_within(**value, middle, tolerance.spread))
    {
        return Some(format!(
            "reached {outlier:.1}, and its median is {middle:.1}"
        ));
    }

    let third = values.len() / 3;
    let first = median(values[..third].to_vec());
    let last = median(values[values.len() - third..].to_vec());
    (!is_within(first, last, tolerance.drift))
        .then(|| format!("drifted from {first:.1} to {last:.1}"))
}

pub(crate) fn after_warm_up(series: &[f64]) -> &[f64] {
    &series[series.len() / 3..]
}

fn is_within(one: f64, other: f64, factor: f64) -> bool {
    one <= other * factor && other <= one * factor
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOLERANCE: Tolerance = Tolerance {
        spread: 1.25,
        drift: 1.1,
    };

    #[test]
    fn the_warm_up_and_small_variations_are_ignored() {
        let series = [1.0, 20.0, 500.0, 100.0, 104.0, 90.0, 110.0, 98.0, 103.0];
        assert_eq!(violation(&series, TOLERANCE), None);
    }

    #[test]
    fn a_slow_leak_is_a_drift() {
        let series: Vec<f64> = (100..130).map(f64::from).collect();
        assert_eq!(
            violation(&series, TOLERANCE).unwrap(),
            "drifted from 112.5 to 126.5"
        );
    }

    #[test]
    fn one_value_far_above_or_below_the_median_is_a_violation() {
        for outlier in [0.0, 70.0, 130.0] {
            let mut series = [100.0; 30];
            series[20] = outlier;
            assert!(
                violation(&series, TOLERANCE)
                    .unwrap()
                    .starts_with("reached")
            );
        }
    }

    #[test]
    fn a_series_that_is_too_short_is_not_level() {
        assert!(violation(&[100.0; 3], TOLERANCE).is_some());
        assert_eq!(violation(&[100.0; 4], TOLERANCE), None);
    }
}
