//! The HTTP client of the chaos tests. It never retries on its own, and classifies each response as acknowledged,
//! rejected or of unknown outcome.

use crate::fixture::wait_for;
use highwater_base::Random as _;
use highwater_disk::SystemRandom;
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::RwLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

pub const TEXT: (&str, &str) = ("Content-Type", "text/plain");

pub fn below(bound: usize) -> usize {
    SystemRandom.below(bound as u64) as usize
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Outcome {
    Acknowledged,
    /// The server says that it did nothing.
    Rejected,
    Unknown,
}

#[derive(Debug, Clone, Default)]
pub struct Response {
    /// Milliseconds since the run began.
    pub began: u64,
    pub ended: u64,
    /// 0 if no response arrived.
    pub status: u16,
    pub body: String,
    pub next_offset: usize,
    /// Whether a read reached the end of its stream.
    pub is_up_to_date: bool,
    pub epoch: usize,
}

impl Response {
    /// Builds a synthetic response, such as for the tests of a checker.
    pub fn at(began: u64, status: u16, body: &str) -> Self {
        Self { began, ended: began + 1, status, body: body.to_owned(), ..Self::default() }
    }

    pub fn outcome(&self) -> Outcome {
        match self.status {
            200..300 => Outcome::Acknowledged,
            503 if self.body.contains("OUTCOME_UNKNOWN") => Outcome::Unknown,
            408 => Outcome::Unknown,
            400..500 | 503 | 507 => Outcome::Rejected,
            _ => Outcome::Unknown,
        }
    }

    pub fn ok(&self) -> bool {
        self.outcome() == Outcome::Acknowledged
    }

    pub fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or_default()
    }
}

pub fn tally<'a>(responses: impl Iterator<Item = &'a Response>) -> String {
    let mut counts = BTreeMap::new();
    responses.for_each(|response| *counts.entry(response.outcome()).or_insert(0) += 1);
    format!("{counts:?}")
}

pub struct Clients {
    pub urls: Vec<String>,
    agent: ureq::Agent,
    began: Instant,
    avoided: RwLock<Option<u64>>,
    requests: AtomicU64,
    stopped: AtomicBool,
}

impl Clients {
    pub fn new(urls: &[String]) -> Self {
        let config = ureq::Agent::config_builder().http_status_as_error(false).proxy(None);
        let agent = config.timeout_global(Some(Duration::from_secs(10))).build().into();
        let (avoided, requests, stopped) = Default::default();
        Self { urls: urls.to_vec(), agent, began: Instant::now(), avoided, requests, stopped }
    }

    /// Paces a client; false once the run is over.
    pub fn proceed(&self) -> bool {
        std::thread::sleep(Duration::from_millis(below(300) as u64));
        !self.stopped.load(Relaxed)
    }

    pub fn stop(&self) {
        self.stopped.store(true, Relaxed);
    }

    pub fn requests(&self) -> u64 {
        self.requests.load(Relaxed)
    }

    /// Waits for requests in flight, and sends no further ones to a node.
    pub fn avoid(&self, node: Option<u64>) {
        *self.avoided.write().expect("not poisoned") = node;
    }

    /// Sends a request to a client's home node. Clients stay there, so that a paused node does not stall them all.
    pub fn send(&self, client: usize, method: &str, path: &str, headers: &[(&str, &str)], body: &str) -> Response {
        let (avoided, home) = (self.avoided.read().expect("not poisoned"), client % self.urls.len());
        let url = &self.urls[(home + usize::from(*avoided == Some(home as u64 + 1))) % self.urls.len()];
        let request = ureq::http::Request::builder().method(method).uri(format!("{url}{path}"));
        let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
        let began = self.began.elapsed().as_millis() as u64;
        let response = self.agent.run(request.body(body).expect("a valid request")).and_then(|mut response| {
            let body = response.body_mut().read_to_string()?;
            let number = |name| response.headers().get(name)?.to_str().ok()?.parse().ok();
            let [next_offset, epoch] = ["Stream-Next-Offset", "Spool-Epoch"].map(|name| number(name).unwrap_or(0));
            let is_up_to_date = response.headers().contains_key("Stream-Up-To-Date");
            let status = response.status().as_u16();
            Ok(Response { status, body, next_offset, is_up_to_date, epoch, ..Response::default() })
        });
        self.requests.fetch_add(1, Relaxed);
        let response = response.unwrap_or_else(|error| Response::at(0, 0, &error.to_string()));
        Response { began, ended: self.began.elapsed().as_millis() as u64, ..response }
    }

    /// Repeats a request until it succeeds.
    pub fn send_until_ok(
        &self,
        client: usize,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &str,
    ) -> Response {
        wait_for(&format!("{method} {path}"), || {
            let response = self.send(client, method, path, headers, body);
            assert!(!(400..500).contains(&response.status), "{method} {path}: {response:?}");
            Some(response).filter(Response::ok)
        })
    }
}
