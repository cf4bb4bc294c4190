//! A byte-exact SSE client for tests.

use crate::wire::{RawResponse, Server, request};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

/// One event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    pub kind: String,
    pub data: String,
    pub id: String,
}

impl Event {
    /// A control event's data.
    pub fn control(&self) -> serde_json::Value {
        assert_eq!(self.kind, "control", "{self:?}");
        serde_json::from_str(&self.data).expect("a control event is JSON")
    }

    /// A control event's next offset, up-to-date flag and closed flag.
    pub fn control_fields(&self) -> (u64, bool, bool) {
        let control = self.control();
        let next = control["streamNextOffset"].as_str().and_then(|text| text.parse().ok()).expect("an offset");
        (next, control["upToDate"] == true, control["streamClosed"] == true)
    }
}

/// An open SSE response.
pub struct Events {
    pub stream: TcpStream,
    pub head: RawResponse,
    /// Received bytes not yet de-chunked.
    chunked: Vec<u8>,
    /// De-chunked bytes not yet parsed.
    text: Vec<u8>,
    ended: bool,
}

impl Events {
    /// Requests a target and starts reading its event stream.
    pub fn open(server: &Server, target: &str, headers: &[(&str, &str)]) -> Self {
        let mut stream = server.connect();
        stream.write_all(&request("GET", target, headers, b"")).expect("the request is taken");
        let head = RawResponse::read(&mut stream, "HEAD");
        assert_eq!(head.status, 200, "{target}");
        Self { stream, head, chunked: Vec::new(), text: Vec::new(), ended: false }
    }

    /// The next event, or `None` at the end of the response.
    pub fn next(&mut self) -> Option<Event> {
        let start = Instant::now();
        loop {
            if let Some(at) = memchr::memmem::find(&self.text, b"\n\n") {
                let rest = self.text.split_off(at + 2);
                let text = std::mem::replace(&mut self.text, rest);
                return Some(event(&text[..at]));
            }
            if self.ended {
                assert!(self.text.is_empty(), "an answer ends between two events");
                return None;
            }
            self.receive();
            assert!(start.elapsed() < Duration::from_secs(10), "no event came");
        }
    }

    /// The next data event and its control event.
    pub fn pair(&mut self) -> (String, Event) {
        let data = self.next().expect("a data event");
        assert_eq!(data.kind, "data");
        let control = self.next().expect("a control event should follow every data event");
        assert_eq!(control.kind, "control");
        (data.data, control)
    }

    /// All remaining events.
    pub fn rest(&mut self) -> Vec<Event> {
        std::iter::from_fn(|| self.next()).collect()
    }

    fn receive(&mut self) {
        let mut buffer = [0; 65_536];
        let count = self.stream.read(&mut buffer).expect("the event stream should be readable");
        assert!(count > 0, "the connection ended inside an answer");
        self.chunked.extend_from_slice(&buffer[..count]);
        while let Some(at) = memchr::memmem::find(&self.chunked, b"\r\n") {
            let digits = std::str::from_utf8(&self.chunked[..at]).expect("a length");
            let length = usize::from_str_radix(digits, 16).expect("a length");
            if self.chunked.len() < at + 2 + length + 2 {
                return;
            }
            self.text.extend_from_slice(&self.chunked[at + 2..at + 2 + length]);
            self.chunked.drain(..at + 2 + length + 2);
            self.ended = length == 0;
        }
    }
}

/// Parses one event as the standard specifies.
fn event(text: &[u8]) -> Event {
    let text = std::str::from_utf8(text).expect("an event stream is UTF-8");
    assert!(!text.contains('\r'), "no line of ours ends in a carriage return");
    let (mut kind, mut data) = (String::new(), Vec::new());
    let mut id = String::new();
    for line in text.split('\n') {
        let (name, value) = line.split_once(':').expect("a field");
        let value = value.strip_prefix(' ').unwrap_or(value);
        match name {
            "event" => value.clone_into(&mut kind),
            "data" => data.push(value),
            "id" => {
                assert!(id.is_empty(), "a second ID in {text}");
                value.clone_into(&mut id);
            }
            "retry" => assert_eq!(value, "500"),
            _ => panic!("{line}"),
        }
    }
    Event { kind, id, data: data.join("\n") }
}
