//! Chooses the node for a request, and decides when it is safe to try the next. The caller does the I/O.

use crate::error_body::{ERROR_BODY_BYTES_MAX, ErrorBody};
use crate::head::identity;
use crate::message::{Failure, Reply, Request, Why};
use crate::nodes::Nodes;
use highwater_api::Code;
use std::collections::VecDeque;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use ureq::http::Method;

static OBSERVER: OnceLock<fn(&str, &str)> = OnceLock::new();

/// Has `observer` called with a request's own node and the one that served it, whenever they differ. Only a process's
/// first call counts.
#[doc(hidden)]
pub fn observe_failovers(observer: fn(&str, &str)) {
    OBSERVER.get_or_init(|| observer);
}

/// Remembers the node that worked last. Threads may race on it: any node takes any request.
#[derive(Debug, Default)]
pub(crate) struct Failover {
    pub(crate) nodes: Nodes,
    /// The expected cluster id, or else the first one seen.
    pub(crate) cluster_id: OnceLock<String>,
    current: AtomicUsize,
    /// Whether the current node responded to the last request.
    confirmed: AtomicBool,
}

/// Splits a URL into `scheme://host[:port]` and the rest.
pub(crate) fn split_origin(url: &str) -> (&str, &str) {
    url.split_at(url.match_indices('/').nth(2).map_or(url.len(), |(at, _)| at))
}

impl Failover {
    /// Sends a request to each node at most once. `probe` tells whether the node at an origin is ready.
    pub(crate) fn send(
        &self,
        request: &Request<'_>,
        probe: impl Fn(&str) -> Result<bool, Failure>,
        send: impl Fn(&Request<'_>, &str) -> Result<Reply, Failure>,
    ) -> Result<Reply, Failure> {
        let (own, path) = split_origin(&request.url);
        // Never send a token meant for TLS over plain HTTP.
        let usable =
            |node: &&str| !node.eq_ignore_ascii_case(own) && (node.starts_with("https:") || !own.starts_with("https:"));
        let further = self.nodes.as_slice().iter().map(String::as_str).filter(usable);
        let origins: Vec<&str> = std::iter::once(own).chain(further).collect();
        if origins.len() == 1 {
            return send(request, &request.url);
        }
        let reads = request.method.is_safe();
        let (first, confirmed) = (self.current.load(Relaxed), self.confirmed.load(Relaxed));
        // A write that gets no response, as from a paused node, cannot be retried. So an unconfirmed node is probed
        // first.
        let turn = |step: usize| ((first + step) % origins.len(), !reads && (step > 0 || !confirmed));
        let mut queue: VecDeque<_> = (0..origins.len()).map(turn).collect();
        let mut rejection = None;
        let mut failures = Vec::new();
        while let Some((index, probe_first)) = queue.pop_front() {
            let origin = origins[index];
            let result = match probe_first.then(|| probe(origin)) {
                None | Some(Ok(true)) => {
                    let url = format!("{origin}{path}");
                    let known = index == 0 || (confirmed && index == first) || request.method == Method::HEAD;
                    let checked = if known { Ok(()) } else { self.identify(&url, &send) };
                    checked.and_then(|()| send(request, &url)).and_then(|reply| self.same_cluster(reply))
                }
                Some(Err(failure)) => Err(failure.before_sending()),
                Some(Ok(false)) => {
                    // It may still serve this stream, so it goes last.
                    queue.push_back((index, false));
                    continue;
                }
            };
            // A 401 may come from a node that lags behind on keys, or from another cluster.
            let works = result.as_ref().is_ok_and(|reply| !matches!(reply.status, 401 | 502..=504));
            self.current.store(index + usize::from(!works), Relaxed);
            self.confirmed.store(works, Relaxed);
            if let Some(observer) = OBSERVER.get().filter(|_| works && index > 0) {
                observer(own, origin);
            }
            match result {
                Ok(reply) if !works && (reads || has_no_leader(&reply)) => rejection = Some(reply),
                Ok(reply) => return Ok(reply),
                Err(failure) => {
                    let is_final = failure.why == Why::Unknown && !reads;
                    failures.push(Failure { said: format!("{origin}: {failure}"), ..failure });
                    if is_final {
                        // The write may have applied, which overrides any earlier rejection.
                        rejection = None;
                        break;
                    }
                }
            }
        }
        rejection.ok_or_else(|| combine(&failures, origins.len()))
    }

    /// Checks a failover node's cluster ID before any data is sent to it. Only the HEAD of a stream reports that ID.
    fn identify(&self, url: &str, send: impl Fn(&Request<'_>, &str) -> Result<Reply, Failure>) -> Result<(), Failure> {
        if self.cluster_id.get().is_none() || !url.contains("/v1/stream/") {
            return Ok(());
        }
        let url = url.split_once('?').map_or(url, |(stream, _)| stream).to_owned();
        let head = Request {
            method: Method::HEAD,
            url,
            headers: Vec::new(),
            body: None,
            answer_bytes_max: ERROR_BODY_BYTES_MAX as u64,
        };
        let checked = send(&head, &head.url).and_then(|reply| self.same_cluster(reply));
        checked.map(drop).map_err(Failure::before_sending)
    }

    fn same_cluster(&self, reply: Reply) -> Result<Reply, Failure> {
        let Some(found) = identity(&reply.headers).map(|identity| identity.cluster_id) else { return Ok(reply) };
        let expected = self.cluster_id.get_or_init(|| found.clone());
        if found == *expected {
            return Ok(reply);
        }
        Err(Failure::new(Why::Unknown, format!("the node belongs to cluster {found}, not {expected}")))
    }
}

/// One failure for all that the nodes gave. It is a mistake only if no node can succeed.
fn combine(failures: &[Failure], node_count: usize) -> Failure {
    let is_unknown = failures.iter().any(|failure| failure.why == Why::Unknown);
    let mistakes = Vec::from_iter(failures.iter().filter_map(|failure| failure.mistake));
    Failure {
        why: if is_unknown { Why::Unknown } else { Why::Refused },
        said: Vec::from_iter(failures.iter().map(|failure| failure.said.as_str())).join("; "),
        is_sent: failures.iter().any(|failure| failure.is_sent),
        mistake: mistakes.first().copied().filter(|_| mistakes.len() == node_count),
    }
}

/// `NO_LEADER` proves that the write was not proposed.
fn has_no_leader(reply: &Reply) -> bool {
    reply.status == 503 && ErrorBody::parse(&reply.body).is_some_and(|body| body.code == Code::NoLeader.name())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::RefCell;

    #[test]
    fn own_address_is_tried_once_however_the_list_spells_it() {
        let failover = Failover { nodes: "http://A:1,http://b:1".parse().expect("valid"), ..Failover::default() };
        let url = "http://A:1/v1/queues".to_owned();
        let request = Request { method: Method::GET, url, headers: Vec::new(), body: None, answer_bytes_max: 0 };
        let tried = RefCell::new(Vec::new());
        let send = |_: &Request<'_>, url: &str| {
            tried.borrow_mut().push(url.to_owned());
            Err(Failure::new(Why::Unknown, "no response".to_owned()))
        };
        assert!(failover.send(&request, |_| Ok(true), send).is_err());
        assert_eq!(tried.into_inner(), ["http://A:1/v1/queues", "http://b:1/v1/queues"]);
    }
}
