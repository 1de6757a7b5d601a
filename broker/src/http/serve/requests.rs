//! Counting and timing requests.

use http::{Method, StatusCode};
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::{Registry, Unit};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// The path template of the most frequent request.
pub(crate) const PUBLISH: &str = "/topics/{topic}/publish";

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Route {
    method: &'static str,
    route: String,
    status: u16,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Timed {
    route: String,
}

/// Counts and times requests.
#[derive(Clone)]
pub(crate) struct Requests {
    registry: Arc<Registry>,
    total: Family<Route, Counter>,
    seconds: Family<Timed, Histogram>,
    /// The series of successful publishes. Those are so frequent that looking them up would show.
    published: Arc<OnceLock<(Counter, Histogram)>>,
}

impl Requests {
    pub(crate) fn new() -> Self {
        let total = Family::default();
        let buckets = || {
            Histogram::new([
                0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 15.0,
            ])
        };
        let seconds = Family::new_with_constructor(buckets as fn() -> Histogram);
        let mut registry = Registry::default();
        registry.register(
            "pubsub_http_requests",
            "HTTP requests served",
            Family::clone(&total),
        );
        let help = "Time from request headers to response headers; includes the wait of long polls";
        registry.register_with_unit(
            "pubsub_http_request_duration",
            help,
            Unit::Seconds,
            Family::clone(&seconds),
        );
        Self {
            registry: Arc::new(registry),
            total,
            seconds,
            published: Arc::default(),
        }
    }

    /// Records one response. `route` is the path template, such as `/topics/{topic}/publish`. Using
    /// the actual path would create a new time series for every topic or group name.
    pub(crate) fn note(
        &self,
        method: &Method,
        route: Option<&str>,
        status: StatusCode,
        took: Duration,
    ) {
        let route = route.map_or("none", |route| route.strip_prefix("/v1").unwrap_or(route));
        let record = |(total, seconds): &(Counter, Histogram)| {
            seconds.observe(took.as_secs_f64());
            total.inc();
        };

        let look_up = || self.series(method, route, status);
        if route == PUBLISH && method == Method::POST && status == StatusCode::OK {
            record(self.published.get_or_init(look_up));
        } else {
            record(&look_up());
        }
    }

    fn series(&self, method: &Method, route: &str, status: StatusCode) -> (Counter, Histogram) {
        let method = match method.as_str() {
            "GET" => "GET",
            "POST" => "POST",
            "PATCH" => "PATCH",
            "DELETE" => "DELETE",
            _ => "other",
        };

        let total = self.total.get_or_create_owned(&Route {
            method,
            route: route.to_owned(),
            status: status.as_u16(),
        });
        let seconds = self.seconds.get_or_create_owned(&Timed {
            route: route.to_owned(),
        });
        (total, seconds)
    }

    /// Writes the metrics in the Prometheus text format.
    pub(crate) fn write(&self, out: &mut String) {
        prometheus_client::encoding::text::encode(out, &self.registry)
            .expect("writing to memory can't fail");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_are_counted_by_pattern_and_not_by_name() {
        let requests = Requests::new();
        for route in [
            Some("/v1/topics/{topic}/publish"),
            Some("/topics/{topic}/publish"),
            None,
        ] {
            requests.note(
                &Method::POST,
                route,
                StatusCode::OK,
                Duration::from_millis(2),
            );
        }
        let mut out = String::new();
        requests.write(&mut out);
        let line = "pubsub_http_requests_total{method=\"POST\",route=\"/topics/{topic}/publish\",status=\"200\"} 2";
        assert!(out.contains(line), "{out}");
        assert!(
            out.contains("pubsub_http_request_duration_seconds_count{route=\"none\"} 1"),
            "{out}"
        );
        assert!(out.ends_with("# EOF\n"));
    }
}
