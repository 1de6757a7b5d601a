//! Draws latency against rate as an SVG image, with one panel for p50 and one for p99.

use std::fmt;

const WIDTH: f64 = 860.0;
const PANEL_WIDTH: f64 = 340.0;
const PANEL_HEIGHT: f64 = 260.0;
const PANEL_TOP: f64 = 60.0;
const PANEL_BOTTOM: f64 = PANEL_TOP + PANEL_HEIGHT;
const LEGEND_TOP: f64 = PANEL_BOTTOM + 66.0;
const LEGEND_LINE: f64 = 20.0;
/// The palette of Okabe and Ito, which color-blind readers can tell apart.
const COLORS: [&str; 6] = [
    "#0072b2", "#d55e00", "#009e73", "#cc79a7", "#e69f00", "#56b4e9",
];

#[derive(Clone, Copy, Debug)]
pub(crate) struct Point {
    /// The offered rate, in records per second.
    pub(crate) rate: u32,
    pub(crate) p50: f64,
    pub(crate) p99: f64,
}

#[derive(Debug)]
pub(crate) struct Curve {
    pub(crate) name: String,
    pub(crate) points: Vec<Point>,
}

/// A plot with at least one point. Its texts must not contain markup.
pub(crate) struct Plot {
    pub(crate) title: String,
    pub(crate) curves: Vec<Curve>,
}

/// A logarithmic axis.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Axis {
    low: f64,
    high: f64,
}

impl Axis {
    fn spanning(values: impl Iterator<Item = f64> + Clone) -> Self {
        let low = values.clone().fold(f64::INFINITY, f64::min);
        // An axis needs a length, even for a single value.
        Self {
            low,
            high: values.fold(2.0 * low, f64::max),
        }
    }

    fn widened_to_powers_of_ten(self) -> Self {
        Self {
            low: 10_f64.powf(self.low.log10().floor()),
            high: 10_f64.powf(self.high.log10().ceil()),
        }
    }

    /// Returns 0 for the low end and 1 for the high end.
    fn fraction(self, value: f64) -> f64 {
        (value / self.low).ln() / (self.high / self.low).ln()
    }

    fn powers_of_ten(self) -> impl Iterator<Item = f64> {
        (-3..=6)
            .map(|exponent| 10_f64.powi(exponent))
            .filter(move |value| (-0.001..1.001).contains(&self.fraction(*value)))
    }
}

impl Plot {
    fn points(&self) -> impl Iterator<Item = &Point> + Clone {
        self.curves.iter().flat_map(|curve| &curve.points)
    }

    fn write_panel(
        &self,
        f: &mut fmt::Formatter<'_>,
        name: &str,
        left: f64,
        latency: fn(&Point) -> f64,
    ) -> fmt::Result {
        let rates = Axis::spanning(self.points().map(|point| f64::from(point.rate)));
        // Both panels have the same axis, so that they can be compared.
        let latencies = Axis::spanning(self.points().flat_map(|point| [point.p50, point.p99]))
            .widened_to_powers_of_ten();
        let x = |rate: u32| left + PANEL_WIDTH * rates.fraction(rate.into());
        let y = |ms: f64| PANEL_BOTTOM - PANEL_HEIGHT * latencies.fraction(ms);

        let center = left + PANEL_WIDTH / 2.0;
        text(
            f,
            (center, PANEL_TOP - 12.0),
            "middle",
            format_args!("{name}, ms"),
        )?;
        text(
            f,
            (center, PANEL_BOTTOM + 38.0),
            "middle",
            "offered records/s",
        )?;
        for ms in latencies.powers_of_ten() {
            writeln!(
                f,
                r##"<path d="M{left} {:.1}h{PANEL_WIDTH}" stroke="#ddd"/>"##,
                y(ms)
            )?;
            text(f, (left - 8.0, y(ms) + 4.0), "end", ms)?;
        }
        let mut ticks: Vec<u32> = self.points().map(|point| point.rate).collect();
        ticks.sort_unstable();
        ticks.dedup();
        for rate in ticks {
            writeln!(
                f,
                r##"<path d="M{:.1} {PANEL_TOP}v{PANEL_HEIGHT}" stroke="#ddd"/>"##,
                x(rate)
            )?;
            text(f, (x(rate), PANEL_BOTTOM + 18.0), "middle", rate)?;
        }

        for (curve, color) in self.curves.iter().zip(COLORS.iter().cycle()) {
            let mut corners = Vec::new();
            for point in &curve.points {
                let (x, y) = (x(point.rate), y(latency(point)));
                writeln!(
                    f,
                    r#"<circle cx="{x:.1}" cy="{y:.1}" r="3" fill="{color}"/>"#
                )?;
                corners.push(format!("{x:.1},{y:.1}"));
            }
            writeln!(
                f,
                r#"<polyline points="{}" fill="none" stroke="{color}" stroke-width="2"/>"#,
                corners.join(" ")
            )?;
        }
        Ok(())
    }

    fn write_legend(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut y = LEGEND_TOP;
        for (curve, color) in self.curves.iter().zip(COLORS.iter().cycle()) {
            writeln!(
                f,
                r#"<path d="M60 {y}h24" stroke="{color}" stroke-width="3"/>"#
            )?;
            text(f, (92.0, y + 4.0), "start", &curve.name)?;
            y += LEGEND_LINE;
        }
        Ok(())
    }
}

impl fmt::Display for Plot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let height = LEGEND_TOP + LEGEND_LINE * self.curves.len() as f64;
        writeln!(
            f,
            r#"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {height}" font-family="sans-serif" font-size="13">"#
        )?;
        writeln!(f, "<title>{}</title>", self.title)?;
        // Without a background, the text would be invisible on a dark page.
        writeln!(f, r#"<rect width="100%" height="100%" fill="white"/>"#)?;
        text(f, (WIDTH / 2.0, 22.0), "middle", &self.title)?;

        self.write_panel(f, "p50", 60.0, |point| point.p50)?;
        self.write_panel(f, "p99", 480.0, |point| point.p99)?;
        self.write_legend(f)?;
        writeln!(f, "</svg>")
    }
}

fn text(
    f: &mut fmt::Formatter<'_>,
    (x, y): (f64, f64),
    anchor: &str,
    content: impl fmt::Display,
) -> fmt::Result {
    writeln!(
        f,
        r#"<text x="{x:.1}" y="{y:.1}" text-anchor="{anchor}">{content}</text>"#
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plot(points: &[(u32, f64, f64)]) -> String {
        let points = points
            .iter()
            .map(|&(rate, p50, p99)| Point { rate, p50, p99 })
            .collect();
        let curves = vec![Curve {
            name: "Pubsub".to_owned(),
            points,
        }];
        Plot {
            title: "Latency".to_owned(),
            curves,
        }
        .to_string()
    }

    #[test]
    fn a_latency_axis_covers_whole_powers_of_ten() {
        let axis = Axis::spanning([0.4, 37.0].into_iter()).widened_to_powers_of_ten();
        assert_eq!(
            axis.powers_of_ten().collect::<Vec<_>>(),
            [0.1, 1.0, 10.0, 100.0]
        );
    }

    #[test]
    fn points_are_placed_on_logarithmic_axes_in_both_panels() {
        let svg = plot(&[(100, 1.0, 10.0), (1_000, 10.0, 10.0), (10_000, 10.0, 100.0)]);
        assert!(
            svg.contains(r#"points="60.0,320.0 230.0,190.0 400.0,190.0""#),
            "{svg}"
        );
        assert!(
            svg.contains(r#"points="480.0,190.0 650.0,190.0 820.0,60.0""#),
            "{svg}"
        );
    }

    #[test]
    fn a_single_point_has_finite_coordinates() {
        let svg = plot(&[(100, 1.0, 1.0)]);
        assert!(!svg.contains("NaN") && !svg.contains("inf"), "{svg}");
    }
}
