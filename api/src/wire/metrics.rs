//! Metrics in the two formats that Prometheus reads.

use std::collections::BTreeSet;
use std::fmt::Write;

/// Media type of OpenMetrics, which is served to clients that request it.
const OPEN_METRICS: &str = "application/openmetrics-text";

/// Converts OpenMetrics text to the format that an `Accept` header requests, and returns the media
/// type and the text. In the older Prometheus format, a counter's `HELP` and `TYPE` lines must
/// include the `_total` suffix. Without the suffix, Prometheus does not associate these lines with
/// the counter.
pub fn negotiated(open: String, accept: &str) -> (&'static str, String) {
    if accept.contains(OPEN_METRICS) {
        return (
            "application/openmetrics-text; version=1.0.0; charset=utf-8",
            open,
        );
    }
    let types = open
        .lines()
        .filter_map(|line| line.strip_prefix("# TYPE ")?.strip_suffix(" counter"));
    let counters: BTreeSet<&str> = types.filter(|name| !name.ends_with("_total")).collect();
    let mut plain = String::with_capacity(open.len());
    for line in open
        .lines()
        .filter(|line| !line.starts_with("# UNIT ") && *line != "# EOF")
    {
        let about = ["# HELP ", "# TYPE "]
            .into_iter()
            .find_map(|kind| Some((kind, line.strip_prefix(kind)?)));
        let counter = about.and_then(|(kind, rest)| Some((kind, rest.split_once(' ')?)));
        let written = match counter.filter(|(_, (name, _))| counters.contains(name)) {
            Some((kind, (name, text))) => writeln!(plain, "{kind}{name}_total {text}"),
            None => writeln!(plain, "{line}"),
        };
        written.expect("writing to a string can't fail");
    }
    ("text/plain; version=0.0.4; charset=utf-8", plain)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_open_metrics_describes_counters_without_their_ending() {
        let open = "# HELP a_reads Reads.\n# TYPE a_reads counter\na_reads_total 3\n# HELP b B.\n# TYPE b gauge\n# UNIT b seconds\nb 1\n# EOF\n";
        let plain = "# HELP a_reads_total Reads.\n# TYPE a_reads_total counter\na_reads_total 3\n# HELP b B.\n# TYPE b gauge\nb 1\n";
        assert_eq!(negotiated(open.to_owned(), "text/html, */*").1, plain);
        assert_eq!(
            negotiated(
                open.to_owned(),
                "application/openmetrics-text;version=1.0.0"
            )
            .1,
            open
        );
    }
}
