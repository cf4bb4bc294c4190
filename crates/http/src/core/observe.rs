//! Records each completed request in the metrics and the log.

use crate::core::metrics::{Counts, Work};
use crate::core::options::HttpOptions;
use crate::core::paths::{below_streams, is_receive, is_send, is_sqs, sqs_action};
use crate::core::policy::Arrival;
use crate::core::traffic::Traffic;
use crate::error::Code;
use axum::http::Method;
use axum::http::request::Parts;
use axum::response::Response;
use std::net::IpAddr;
use std::time::{Duration, Instant};

/// The prefix of every API key.
const KEY_MARK: &str = "hw_";

/// The path to log, with any API key or token in it removed.
fn redacted(path: &str) -> &str {
    let key = path.strip_prefix("/v1/keys/").is_some_and(|rest| rest.contains(KEY_MARK));
    // A URL that was built with `&` or `%3F` in place of `?` has its query in the path.
    if key { "/v1/keys/hw_..." } else { path.split_once("access_token").map_or(path, |(before, _)| before) }
}

/// A request in progress.
pub(crate) struct Observed {
    begun: Instant,
    method: Method,
    client: IpAddr,
    work: Work,
}

impl Observed {
    /// Starts timing a request.
    pub(crate) fn begin(head: &Parts, arrival: &Arrival) -> Self {
        let stream = below_streams(head.uri.path()).is_some();
        let work = match head.uri.path() {
            path if is_receive(path) => Work::Wait,
            path if is_send(path) && head.method == Method::POST => Work::Send,
            path if is_sqs(&head.method, path, &head.headers) => match sqs_action(&head.headers) {
                Some("ReceiveMessage") => Work::Wait,
                Some("SendMessage" | "SendMessageBatch") => Work::Send,
                _ => Work::Other,
            },
            _ => Work::of(&head.method, stream, head.uri.query()),
        };
        Self { begun: Instant::now(), method: head.method.clone(), client: arrival.client, work }
    }

    /// Records the request once its response head is ready.
    pub(crate) fn end(
        &self,
        counts: &Counts,
        traffic: &Traffic,
        options: &HttpOptions,
        path: &str,
        response: &Response,
    ) {
        let took = self.begun.elapsed();
        let error = response.extensions().get::<Code>().copied();
        // An SQS Query request names its action in its body.
        let work = response.extensions().get::<Work>().copied().unwrap_or(self.work);
        counts.count(&self.method, response.status(), error, work, took);
        if options.requests_logged {
            self.log("request", None, path, response, took);
        }
        let slow = work != Work::Wait && took >= Duration::from_millis(options.slow_request_ms);
        if slow && let Some(suppressed) = traffic.slow_request_log.admit() {
            self.log("slow_request", Some(suppressed), path, response, took);
        }
    }

    /// Logs one line. The query is omitted, because it may hold private data.
    fn log(&self, event: &'static str, suppressed: Option<u64>, path: &str, response: &Response, took: Duration) {
        let code = response.extensions().get::<Code>().map(|code| code.row().name);
        tracing::info!(
            event,
            client = %self.client,
            method = %self.method,
            path = redacted(path),
            status = response.status().as_u16(),
            code,
            ms = took.as_secs_f64() * 1e3,
            untold = suppressed,
            "request completed"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_in_path_is_not_logged() {
        for path in ["/v1/keys/hw_zd3abwxj9peg_ymdj90y9tdxkfj6f37prq", "/v1/keys/xhw_zd3abwxj9peg_ymdj"] {
            assert_eq!(redacted(path), "/v1/keys/hw_...", "{path}");
        }
        assert_eq!(redacted("/v1/stream/a&access_token=eyJ"), "/v1/stream/a&");
        for path in ["/v1/keys/zd3abwxj9peg", "/v1/keys", "/v1/stream/hw_a"] {
            assert_eq!(redacted(path), path);
        }
    }
}
