//! A verifying firehose consumer that keeps its state across connections.

use super::base;
use crate::fixture::{Server, WAIT_TIMEOUT};
use bytes::Bytes;
use highwater_base::Millis;
use highwater_client::websocket::{Message, WebSocket, WebSocketOptions};
use highwater_consumer::follower::{Follower, Input, Options, Output, Source};
use highwater_repo::Tid;
use highwater_repo::key::PublicKey;
use highwater_repo::syntax::Did;
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::{Duration, Instant, SystemTime};

/// A WebSocket connection to the firehose, and the verifier that checks its events.
pub struct Consumer {
    follower: Follower,
    socket: Option<WebSocket>,
    fetcher: Fetcher,
    /// Its findings, in order.
    pub found: Vec<Output>,
}

/// Fetches signing keys and repositories from the server at this URL.
pub struct Fetcher(pub String);

impl Fetcher {
    fn get(&self, path: &str, host: Option<&str>) -> Option<Bytes> {
        let mut request = ureq::get(format!("{}{path}", self.0));
        if let Some(host) = host {
            request = request.header("host", host);
        }
        let body = request.call().ok()?.body_mut().read_to_vec().ok()?;
        Some(body.into())
    }
}

impl Source for Fetcher {
    fn key(&mut self, did: &Did) -> Option<PublicKey> {
        let host = did.as_str().strip_prefix("did:web:")?.replace("%3A", ":");
        let document: Value = serde_json::from_slice(&self.get("/.well-known/did.json", Some(&host))?).ok()?;
        PublicKey::parse(document["verificationMethod"][0]["publicKeyMultibase"].as_str()?).ok()
    }

    fn repo(&mut self, did: &Did) -> Option<Bytes> {
        let did = did.as_str().replace('%', "%25");
        self.get(&format!("/xrpc/com.atproto.sync.getRepo?did={did}"), None)
    }
}

fn now() -> Millis {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).expect("a clock");
    Millis(since.as_millis() as u64)
}

impl Consumer {
    /// Creates a disconnected consumer.
    pub fn new(server: &Server) -> Self {
        let follower = Follower::new(Options { bytes_kept: true, ..Options::default() });
        Self { follower, socket: None, fetcher: Fetcher(base(server)), found: Vec::new() }
    }

    /// Connects at its cursor, or from the first event.
    pub fn connect(&mut self) {
        let cursor = self.cursor();
        let url = format!("{}/xrpc/com.atproto.sync.subscribeRepos?cursor={cursor}", self.fetcher.0);
        self.socket = Some(WebSocket::connect(&url, &WebSocketOptions::default()).expect("it connects"));
        self.follower.follow(now(), Input::Connected { cursor: Some(cursor) }, &mut self.fetcher);
    }

    /// The number of the last event.
    pub fn cursor(&self) -> u64 {
        self.follower.cursor().unwrap_or(0)
    }

    /// Processes the next message, and returns whether one arrived in time.
    fn step(&mut self, wait: Duration) -> bool {
        let socket = self.socket.as_mut().expect("it is connected");
        match socket.read(wait).expect("the connection is open") {
            None => false,
            Some(Message::Binary(bytes)) => {
                let found = self.follower.follow(now(), Input::Message(bytes), &mut self.fetcher);
                self.found.extend(found);
                true
            }
            Some(other) => panic!("an odd message: {other:?}"),
        }
    }

    /// Reads up to this sequence number, and until all requested repositories are fetched.
    #[track_caller]
    pub fn read_to(&mut self, sequence: u64) {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        while self.cursor() < sequence {
            assert!(Instant::now() < deadline, "event {sequence} did not come; the last was {}", self.cursor());
            self.step(Duration::from_millis(200));
        }
        self.assert_no_violation();
    }

    /// Whether nothing arrives within 300 ms.
    pub fn is_quiet(&mut self) -> bool {
        !self.step(Duration::from_millis(300))
    }

    /// Asserts that there was no violation or error frame.
    #[track_caller]
    pub fn assert_no_violation(&self) {
        let broken = self.found.iter().find(|found| matches!(found, Output::Violation { .. } | Output::Refused(_)));
        assert!(broken.is_none(), "{broken:?}");
    }

    /// An account's records and revision.
    pub fn account_state(&self, did: &str) -> (BTreeMap<String, Bytes>, Option<Tid>) {
        let account = self.follower.account(&did.parse().expect("a DID")).expect("the account is known");
        let records = account.records().into_iter().flatten();
        let records = records.map(|(key, record)| (key.clone(), record.bytes.clone().unwrap_or_default()));
        (records.collect(), account.head().map(|head| head.rev))
    }

    /// An account's last announced status.
    pub fn position(&self, did: &str) -> (bool, Option<&'static str>) {
        let account = self.follower.account(&did.parse().expect("a DID")).expect("the account is known");
        let position = account.position().expect("the event was received");
        (position.is_active(), position.status().map(|status| status.as_str()))
    }
}
