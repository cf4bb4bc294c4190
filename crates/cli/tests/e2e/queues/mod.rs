//! End-to-end tests of queues and spools (the replicated stores that hold queues), and the HTTP client that they share.

mod api;
mod commands;
mod jobs;
mod lagging;
mod names;
mod outbox;
mod replication;
mod restore;
mod sharing;
mod space;
mod sqs;
mod witness;
mod work;
mod writers;

use crate::fixture::{Server, WAIT_TIMEOUT, wait_for};
use serde_json::{Value, json};
use ureq::http::{HeaderMap, Request};

/// A plain HTTP client that never retries.
#[derive(Clone)]
struct Api {
    url: String,
    headers: Vec<(&'static str, String)>,
}

#[derive(Debug)]
struct Reply {
    request: String,
    status: u16,
    headers: HeaderMap,
    body: Value,
}

impl Api {
    fn new(url: &str) -> Self {
        Self { url: url.to_owned(), headers: Vec::new() }
    }

    fn of(server: &Server) -> Self {
        Self::new(&crate::pds::base(server))
    }

    fn with(&self, name: &'static str, value: &str) -> Self {
        let others = self.headers.iter().filter(|(other, _)| *other != name).cloned();
        Self { url: self.url.clone(), headers: others.chain([(name, value.to_owned())]).collect() }
    }

    fn with_new_key(&self, key: Value) -> Self {
        self.with("authorization", &format!("Bearer {}", string(&self.call("POST keys", key).is(201)["key"])))
    }

    /// `line` is a method and a path below `/v1/`.
    fn call(&self, line: &str, body: impl ToString) -> Reply {
        let (method, path) = line.split_once(' ').expect("a method and a path");
        let request = Request::builder().method(method).uri(format!("{}/v1/{path}", self.url));
        let request = self.headers.iter().fold(request, |request, (name, value)| request.header(*name, value));
        let config = ureq::Agent::config_builder().http_status_as_error(false).timeout_global(Some(WAIT_TIMEOUT * 3));
        let response = config.build().new_agent().run(request.body(body.to_string()).expect("a request"));
        let (head, mut body) = response.expect(line).into_parts();
        // `read_json` would read one byte at a time.
        let bytes = body.with_config().limit(u64::MAX).read_to_vec().unwrap_or_default();
        Reply {
            request: line.to_owned(),
            status: head.status.as_u16(),
            headers: head.headers,
            body: serde_json::from_slice(&bytes).unwrap_or_default(),
        }
    }

    /// Repeats a request while it gets 503, which promises that it was not executed.
    fn retried(&self, line: &str, body: impl ToString) -> Reply {
        wait_for(line, || Some(self.call(line, body.to_string())).filter(|reply| reply.status != 503))
    }

    #[track_caller]
    fn get(&self, path: &str) -> Value {
        self.retried(&format!("GET {path}"), "").is(200)
    }

    fn until(&self, path: &str, holds: impl Fn(&Value) -> bool) -> Value {
        wait_for(path, || {
            std::thread::sleep(std::time::Duration::from_millis(100));
            Some(self.get(path)).filter(&holds)
        })
    }

    fn send(&self, queue: &str, body: &str) -> Reply {
        self.retried(&format!("POST queues/{queue}/messages"), json!({"body": body}))
    }

    #[track_caller]
    fn receive(&self, queue: &str) -> Value {
        let reply =
            self.retried(&format!("POST queues/{queue}/receive"), json!({"waitSeconds": 10, "leaseSeconds": 600}));
        reply.is(200)["messages"].get(0).expect(queue).clone()
    }

    fn settle(&self, queue: &str, op: &str, message: &Value) -> Reply {
        self.retried(&format!("POST queues/{queue}/{op}"), json!({"lease": message["lease"]}))
    }

    #[track_caller]
    fn bodies(&self, queue: &str) -> Vec<Value> {
        column(&self.get(&format!("queues/{queue}/messages"))["messages"], "body")
    }
}

impl Reply {
    #[track_caller]
    fn is(&self, status: u16) -> Value {
        assert_eq!(self.status, status, "{}: {}", self.request, self.body);
        self.body.clone()
    }

    #[track_caller]
    fn fails(&self, status: u16, code: &str) -> Value {
        assert!(self.body["code"] == code && self.headers["content-type"] == "application/problem+json", "{self:?}");
        assert_eq!(self.headers["request-id"], string(&self.body["requestId"]));
        self.is(status)
    }
}

#[track_caller]
fn string(value: &Value) -> &str {
    value.as_str().expect("a string")
}

#[track_caller]
fn column(items: &Value, field: &str) -> Vec<Value> {
    items.as_array().expect("an array").iter().map(|item| item[field].clone()).collect()
}
