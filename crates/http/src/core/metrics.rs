//! Request and connection metrics, in OpenMetrics 1.0 format.
//!
//! A test generates `docs/reference/metrics.md` from this output.

use crate::core::traffic::Traffic;
use crate::error::{Code, TABLE};
use axum::http::{Method, StatusCode};
use prometheus_client::encoding::{EncodeMetric, MetricEncoder, text};
use prometheus_client::metrics::{MetricType, counter::ConstCounter, gauge::ConstGauge, histogram::Histogram};
use prometheus_client::registry::{Metric, Registry};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// A service that adds lines of its own to `/metrics`.
pub(crate) trait Source: Send + Sync {
    /// Appends OpenMetrics text. Must not block.
    fn render(&self, out: &mut String);

    /// Adds members to the JSON status. Must not block.
    fn describe(&self, _status: &mut serde_json::Value) {}
}

/// The status classes 1xx to 5xx.
const CLASSES: usize = 5;

const METHODS: [&str; 7] = ["GET", "HEAD", "PUT", "POST", "DELETE", "OPTIONS", "other"];

/// The upper bounds of the latency buckets, in seconds. A write to a good disk takes under a millisecond, and clients
/// time out after ten seconds.
const BUCKETS_S: [f64; 14] =
    [0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 10.0];

/// The operation label of a request's latency.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Work {
    /// PUT on a stream.
    Create,
    /// POST on a stream.
    Append,
    /// GET on a stream that does not wait.
    Read,
    /// HEAD on a stream.
    Head,
    /// DELETE on a stream.
    Delete,
    /// A send to a queue.
    Send,
    /// Any other request.
    Other,
    /// A long poll or SSE response, whose duration says nothing about the server.
    Wait,
}

/// The operations whose latency is recorded.
const MEASURED: [(Work, &str); 7] = [
    (Work::Create, "create"),
    (Work::Append, "append"),
    (Work::Read, "read"),
    (Work::Head, "head"),
    (Work::Delete, "delete"),
    (Work::Send, "send"),
    (Work::Other, "other"),
];

impl Work {
    /// Classifies a request. `stream` says whether its path is under the stream root.
    pub(crate) fn of(method: &Method, stream: bool, query: Option<&str>) -> Self {
        let waits = query.is_some_and(|query| query.split('&').any(|pair| pair.starts_with("live=")));
        match *method {
            Method::GET if stream && waits => Self::Wait,
            Method::GET if stream => Self::Read,
            Method::PUT if stream => Self::Create,
            Method::POST if stream => Self::Append,
            Method::HEAD if stream => Self::Head,
            Method::DELETE if stream => Self::Delete,
            _ => Self::Other,
        }
    }
}

/// Request counts by method and status class, by error code, and by latency.
#[derive(Debug)]
pub(crate) struct Counts {
    answered: [[AtomicU64; CLASSES]; METHODS.len()],
    errors: Vec<AtomicU64>,
    took: [Histogram; MEASURED.len()],
    pub degraded_sqs_receives: AtomicU64,
}

impl Default for Counts {
    fn default() -> Self {
        Self {
            answered: Default::default(),
            errors: TABLE.iter().map(|_| AtomicU64::new(0)).collect(),
            took: MEASURED.map(|_| Histogram::new(BUCKETS_S)),
            degraded_sqs_receives: AtomicU64::new(0),
        }
    }
}

impl Counts {
    /// Counts one response.
    pub(crate) fn count(&self, method: &Method, status: StatusCode, error: Option<Code>, work: Work, took: Duration) {
        let row = METHODS.iter().position(|name| *name == method.as_str()).unwrap_or(METHODS.len() - 1);
        let class = usize::from(status.as_u16() / 100).clamp(1, CLASSES) - 1;
        self.answered[row][class].fetch_add(1, Ordering::Relaxed);
        if let Some(count) = error.and_then(|code| self.errors.get(code as usize)) {
            count.fetch_add(1, Ordering::Relaxed);
        }
        if let Some(at) = MEASURED.iter().position(|(measured, _)| *measured == work) {
            self.took[at].observe(took.as_secs_f64());
        }
    }

    /// All responses so far, and those with a 5xx status.
    pub(crate) fn totals(&self) -> (u64, u64) {
        let load = |count: &AtomicU64| count.load(Ordering::Relaxed);
        let all = self.answered.iter().flatten().map(load).sum();
        let server_errors = self.answered.iter().map(|classes| load(&classes[CLASSES - 1])).sum();
        (all, server_errors)
    }

    /// Appends the request metrics.
    pub(crate) fn render(&self, out: &mut String) {
        let counted = |labels, count: &AtomicU64| Some((labels, count.load(Ordering::Relaxed))).filter(|(_, n)| *n > 0);
        let requests = METHODS.iter().zip(&self.answered).flat_map(|(&method, classes)| {
            let labels = move |class| vec![("method", method.to_owned()), ("status", format!("{class}xx"))];
            (1..).zip(classes).filter_map(move |(class, count)| counted(labels(class), count))
        });
        family(out, "highwater_http_requests", "counter", "Completed requests, by method and status class.", requests);
        let errors = TABLE.iter().zip(&self.errors).filter_map(|(row, count)| counted(label("code", row.name), count));
        family(out, "highwater_http_errors", "counter", "Error responses, by code.", errors);
        let help = "Seconds from request headers to response headers, by operation. Excludes live reads.";
        let took = MEASURED.iter().zip(&self.took).map(|((_, name), took)| (label("work", name), took.clone()));
        let mut text = String::new();
        encode(&mut text, "highwater_http_request_seconds", help, Samples(MetricType::Histogram, took.collect()));
        // The released series have le="1" and le="10", and queries match label values as text.
        out.push_str(&text.replace(".0\"", "\""));
        let help = "SQS receives that got an empty response because of a failover, a limit or a shutdown.";
        let degraded = self.degraded_sqs_receives.load(Ordering::Relaxed);
        number(out, "highwater_sqs_degraded_receives", "counter", help, degraded);
    }
}

/// Appends the connection metrics.
pub(crate) fn render_traffic(traffic: &Traffic, out: &mut String) {
    let families: [(&str, &str, &str, &AtomicU64); 7] = [
        ("highwater_connections", "gauge", "Open connections.", &traffic.open),
        ("highwater_connections_accepted", "counter", "Accepted connections.", &traffic.accepted),
        (
            "highwater_connections_refused",
            "counter",
            "Connections rejected by the total or per-address limit.",
            &traffic.refused,
        ),
        (
            "highwater_connections_stalled",
            "counter",
            "Connections closed because the client read too slowly.",
            &traffic.slow_readers_closed,
        ),
        ("highwater_tls_handshakes_failed", "counter", "TLS handshakes that failed.", &traffic.handshakes_failed),
        (
            "highwater_tls_certificates_taken",
            "counter",
            "Successful certificate reloads.",
            &traffic.certificates_reloaded,
        ),
        ("highwater_tls_certificates_refused", "counter", "Failed certificate reloads.", &traffic.certificates_refused),
    ];
    for (name, kind, help, value) in families {
        number(out, name, kind, help, value.load(Ordering::Relaxed));
    }
}

pub(crate) type Labels = Vec<(&'static str, String)>;

pub(crate) fn label(name: &'static str, value: impl ToString) -> Labels {
    vec![(name, value.to_string())]
}

/// Appends a family of one sample without labels.
pub(crate) fn number(out: &mut String, name: &str, kind: &str, help: &str, value: u64) {
    family(out, name, kind, help, [(Vec::new(), value)]);
}

/// Appends a family of the kind `counter` or `gauge`.
pub(crate) fn family(
    out: &mut String,
    name: &str,
    kind: &str,
    help: &str,
    samples: impl IntoIterator<Item = (Labels, u64)>,
) {
    if kind == "counter" {
        let counters = samples.into_iter().map(|(labels, value)| (labels, ConstCounter::new(value)));
        encode(out, name, help, Samples(MetricType::Counter, counters.collect()));
    } else {
        let gauges = samples.into_iter().map(|(labels, value)| (labels, ConstGauge::new(value)));
        encode(out, name, help, Samples(MetricType::Gauge, gauges.collect()));
    }
}

pub(crate) fn encode(out: &mut String, name: &str, help: &str, metric: impl Metric) {
    let mut registry = Registry::default();
    // The registry adds the full stop.
    registry.register(name, help.trim_end_matches('.'), metric);
    text::encode_registry(out, &registry).expect("writing to a string cannot fail");
}

/// Unlike the library's `Family`, this keeps its order and is described even when empty.
#[derive(Debug)]
struct Samples<M>(MetricType, Vec<(Labels, M)>);

impl<M: EncodeMetric> EncodeMetric for Samples<M> {
    fn encode(&self, mut encoder: MetricEncoder) -> std::fmt::Result {
        self.1.iter().try_for_each(|(labels, metric)| metric.encode(encoder.encode_family(labels)?))
    }

    fn metric_type(&self) -> MetricType {
        self.0
    }
}
