//! A test server over real sockets: one stream, its producer's state, and injected faults.

use super::machine::tests::model::{CLUSTER, INCARNATION, RawResponse, Server};
use crate::formats::batch::CONTENT_TYPE;
use highwater_base::{Lock as _, Offset};
use highwater_client::{Outcome, ReadResponse};
use std::collections::VecDeque;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread;
use std::time::Duration;

/// What happens to the next write.
pub(in crate::remote::replicator) enum Fault {
    /// The write is not applied, and gets this response.
    Refuse(RawResponse),
    /// The write is applied, and the connection breaks before the response.
    Break,
    /// The write is applied, and no response is sent for this long.
    Stall(Duration),
}

/// What the server holds and has seen.
#[derive(Default)]
pub(in crate::remote::replicator) struct ServerState {
    pub(in crate::remote::replicator) server: Server,
    pub(in crate::remote::replicator) exists: bool,
    pub(in crate::remote::replicator) faults: VecDeque<Fault>,
    /// Requests, as `METHOD query`.
    pub(in crate::remote::replicator) requests: Vec<String>,
    /// The required bearer token, if any.
    pub(in crate::remote::replicator) token: Option<String>,
}

/// A running server; it ends with the process.
pub(in crate::remote::replicator) struct TestServer {
    pub(in crate::remote::replicator) url: String,
    served: Arc<Mutex<ServerState>>,
}

impl TestServer {
    pub(in crate::remote::replicator) fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let url = format!("http://{}/v1/stream/app", listener.local_addr().expect("an address"));
        let served: Arc<Mutex<ServerState>> = Arc::default();
        let shared = Arc::clone(&served);
        thread::spawn(move || {
            for connection in listener.incoming().flatten() {
                let shared = Arc::clone(&shared);
                // The client handles a broken connection.
                thread::spawn(move || drop(serve(connection, &shared)));
            }
        });
        Self { url, served }
    }

    pub(in crate::remote::replicator) fn lock(&self) -> MutexGuard<'_, ServerState> {
        self.served.locked()
    }
}

struct HttpRequest {
    method: String,
    target: String,
    fields: Vec<(String, String)>,
    body: Vec<u8>,
}

impl HttpRequest {
    fn field(&self, name: &str) -> Option<&str> {
        self.fields.iter().find(|(n, _)| n == name).map(|(_, value)| value.as_str())
    }

    fn number(&self, name: &str) -> u64 {
        self.field(name).and_then(|value| value.parse().ok()).unwrap_or(0)
    }

    fn query(&self, name: &str) -> Option<&str> {
        let (_, query) = self.target.split_once('?')?;
        query.split('&').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
    }
}

fn receive(connection: &mut TcpStream) -> Option<HttpRequest> {
    let mut head = Vec::new();
    let mut byte = [0];
    while !head.ends_with(b"\r\n\r\n") {
        if connection.read(&mut byte).ok()? == 0 {
            return None;
        }
        head.push(byte[0]);
    }
    let head = String::from_utf8(head).ok()?;
    let mut lines = head.lines();
    let mut first = lines.next()?.split(' ');
    let method = first.next()?.to_owned();
    let target = first.next()?.to_owned();
    let fields: Vec<_> = lines
        .filter_map(|line| line.split_once(": "))
        .map(|(name, value)| (name.to_ascii_lowercase(), value.to_owned()))
        .collect();
    let mut incoming = HttpRequest { method, target, fields, body: Vec::new() };
    let length = usize::try_from(incoming.number("content-length")).ok()?;
    incoming.body.resize(length, 0);
    connection.read_exact(&mut incoming.body).ok()?;
    Some(incoming)
}

fn serve(mut connection: TcpStream, served: &Mutex<ServerState>) -> std::io::Result<()> {
    while let Some(incoming) = receive(&mut connection) {
        let (response, body, stall) = {
            let mut served = served.locked();
            let query = incoming.target.split_once('?').map_or("", |(_, query)| query);
            served.requests.push(format!("{} {query}", incoming.method).trim().to_owned());
            served.respond(&incoming)
        };
        match stall {
            Some(Duration::ZERO) => return connection.shutdown(std::net::Shutdown::Both),
            Some(stall) => thread::sleep(stall),
            None => {}
        }
        let mut text = format!("HTTP/1.1 {} x\r\n", response.0);
        for (name, value) in &response.1 {
            text.push_str(&format!("{name}: {value}\r\n"));
        }
        let body = if body.is_empty() { response.body() } else { body };
        if !matches!(response.0, 204 | 304) {
            text.push_str(&format!("content-length: {}\r\n", body.len()));
        }
        text.push_str("\r\n");
        connection.write_all(text.as_bytes())?;
        if incoming.method != "HEAD" {
            connection.write_all(&body)?;
        }
    }
    Ok(())
}

impl ServerState {
    /// Returns the response, the body of a read, and the delay before responding (zero means never).
    fn respond(&mut self, incoming: &HttpRequest) -> (RawResponse, Vec<u8>, Option<Duration>) {
        let plain = |raw| (raw, Vec::new(), None);
        if let Some(token) = &self.token
            && incoming.field("authorization") != Some(&format!("Bearer {token}"))
        {
            return plain(RawResponse::plain(401, "INVALID_CREDENTIAL"));
        }
        match incoming.method.as_str() {
            "PUT" => {
                self.exists = true;
                plain(self.describe(RawResponse::plain(201, "")))
            }
            "HEAD" if self.exists => plain(self.describe(RawResponse::plain(200, ""))),
            _ if !self.exists => {
                let raw = RawResponse::plain(404, if incoming.method == "HEAD" { "" } else { "STREAM_NOT_FOUND" });
                plain(raw.with("ursula-protocol", 11).with("ursula-cluster-id", CLUSTER))
            }
            "POST" => self.post(incoming),
            _ => self.get(incoming),
        }
    }

    fn describe(&self, raw: RawResponse) -> RawResponse {
        raw.with("ursula-protocol", 11)
            .with("ursula-cluster-id", CLUSTER)
            .with("content-type", CONTENT_TYPE)
            .with("stream-incarnation", INCARNATION)
            .with("stream-next-offset", Offset(self.server.bytes.len() as u64))
            .with("stream-retained-offset", Offset(0))
            .with("ursula-max-request-bytes", 32 << 20)
    }

    fn post(&mut self, incoming: &HttpRequest) -> (RawResponse, Vec<u8>, Option<Duration>) {
        let fault = self.faults.pop_front();
        if let Some(Fault::Refuse(raw)) = fault {
            return (raw, Vec::new(), None);
        }
        let epoch = incoming.number("producer-epoch");
        let seq = incoming.number("producer-seq");
        let raw = self.server.append(epoch, seq, &incoming.body);
        match fault {
            Some(Fault::Break) => (raw, Vec::new(), Some(Duration::ZERO)),
            Some(Fault::Stall(stall)) => (raw, Vec::new(), Some(stall)),
            _ => (raw, Vec::new(), None),
        }
    }

    fn get(&mut self, incoming: &HttpRequest) -> (RawResponse, Vec<u8>, Option<Duration>) {
        let number = |name| incoming.query(name).and_then(|text| text.parse::<u64>().ok());
        let at = Offset(number("offset").unwrap_or(0));
        match self.server.read(at, number("max_bytes").unwrap_or(8 << 20)).outcome {
            Outcome::Done(ReadResponse { body, next, up_to_date, .. }) => {
                let raw = RawResponse::plain(200, "")
                    .with("stream-next-offset", next)
                    .with("stream-incarnation", INCARNATION);
                let raw = if up_to_date { raw.with("stream-up-to-date", true) } else { raw };
                (raw, body.to_vec(), None)
            }
            _ => (RawResponse::plain(416, "OFFSET_OUT_OF_RANGE"), Vec::new(), None),
        }
    }
}
