//! OpenTelemetry spans for enqueuing and running jobs. Without the cargo feature, [`Span`] does nothing.

#[cfg(not(feature = "opentelemetry_0_33"))]
mod disabled;
#[cfg(feature = "opentelemetry_0_33")]
mod enabled;
#[cfg(feature = "opentelemetry_0_33")]
pub(crate) mod trace_headers;

#[cfg(not(feature = "opentelemetry_0_33"))]
pub(crate) use disabled::Span;
#[cfg(feature = "opentelemetry_0_33")]
pub(crate) use enabled::Span;
