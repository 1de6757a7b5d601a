//! OpenTelemetry tracing spans for producers and workers. Without the cargo feature
//! `opentelemetry`, the spans do nothing.

#[cfg(not(feature = "opentelemetry"))]
mod disabled;
#[cfg(feature = "opentelemetry")]
mod enabled;

#[cfg(not(feature = "opentelemetry"))]
pub(crate) use disabled::Span;
#[cfg(feature = "opentelemetry")]
pub(crate) use enabled::Span;
