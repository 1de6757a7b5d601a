//! The figures of the fan-out benchmark, their requirements, and the table that shows both.

use crate::figures::Outcome;
use crate::table::median;
use std::fmt;
use std::time::Duration;

#[derive(Debug, Default)]
pub(super) struct Report(Vec<Figure>);

#[derive(Debug)]
pub(super) struct Figure {
    name: String,
    value: f64,
    text: String,
    required: String,
    goal: String,
    /// `None` if nothing is required.
    is_met: Option<bool>,
}

impl Report {
    pub(super) fn add(&mut self, figure: Figure) {
        eprintln!("{}: {}", figure.name, figure.text);
        self.0.push(figure);
    }

    /// Returns the names of the figures that miss their requirement.
    pub(super) fn missed(&self) -> Vec<&str> {
        let missed = self.0.iter().filter(|figure| figure.is_met == Some(false));
        missed.map(|figure| figure.name.as_str()).collect()
    }
}

impl Figure {
    pub(super) fn new(name: impl Into<String>, value: f64) -> Self {
        Self {
            name: name.into(),
            value,
            text: format!("{value:.2}"),
            required: String::new(),
            goal: String::new(),
            is_met: None,
        }
    }

    pub(super) fn count(name: impl Into<String>, count: usize) -> Self {
        Self {
            text: count.to_string(),
            ..Self::new(name, count as f64)
        }
    }

    /// Returns the row of a part that could not be measured to its end.
    pub(super) fn failed(part: &str, error: &anyhow::Error) -> Self {
        let error = format!("{error:#}");
        Self {
            text: error.lines().next().unwrap_or_default().replace('|', "/"),
            is_met: Some(false),
            ..Self::new(part, f64::NAN)
        }
    }

    pub(super) fn at_most(mut self, limit: f64) -> Self {
        self.required = format!("≤ {limit}");
        self.is_met = Some(self.value <= limit);
        self
    }

    pub(super) fn at_least(mut self, limit: f64) -> Self {
        self.required = format!("≥ {limit}");
        self.is_met = Some(self.value >= limit);
        self
    }

    /// Adds an upper bound that is shown and not enforced.
    pub(super) fn goal(mut self, goal: f64) -> Self {
        self.goal = format!("≤ {goal}");
        self
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "| figure | measured | required | goal | result |")?;
        writeln!(f, "|---|---|---|---|---|")?;
        for figure in &self.0 {
            let result = match figure.is_met {
                Some(true) => "met",
                Some(false) => "MISSED",
                None => "",
            };
            writeln!(
                f,
                "| {} | {} | {} | {} | {result} |",
                figure.name, figure.text, figure.required, figure.goal
            )?;
        }
        Ok(())
    }
}

/// Returns the order of `count` measurements in a round. Even rounds reverse it.
pub(super) fn turns(count: usize, round: u32) -> Vec<usize> {
    let mut order: Vec<usize> = (0..count).collect();
    if round.is_multiple_of(2) {
        order.reverse();
    }
    order
}

/// Divides the values of each round, and returns the median.
pub(super) fn median_ratio(dividends: &[f64], divisors: &[f64]) -> f64 {
    let rounds = dividends.iter().zip(divisors);
    median(
        rounds
            .map(|(dividend, divisor)| dividend / divisor)
            .collect(),
    )
}

pub(super) fn p99_ms(latencies: Vec<Duration>) -> f64 {
    Outcome::new(0, latencies, Duration::from_secs(1)).p99
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_requirement_is_missed_by_a_worse_value_by_no_value_and_by_an_error() {
        let mut report = Report::default();
        report.add(Figure::new("above the goal", 1.2).at_most(1.2).goal(0.7));
        report.add(Figure::new("not required", 9.0));
        report.add(Figure::new("high", 1.3).at_most(1.2));
        report.add(Figure::count("low", 9).at_least(10.0));
        report.add(Figure::new("undefined", f64::NAN).at_most(1.2));
        report.add(Figure::failed("error", &anyhow::anyhow!("refused")));

        assert_eq!(report.missed(), ["high", "low", "undefined", "error"]);
    }
}
