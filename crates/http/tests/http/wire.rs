//! A server on a loopback port, and a client that sends raw bytes.

use highwater_base::Digest;
use highwater_http::{HttpOptions, Listener, ListenerPolicy, Service, Tls};
use highwater_node::Handle;
use std::any::Any;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

/// What a server runs on.
pub trait Backend: Send + Sync + 'static {
    type Service: Service;

    fn service(&self) -> Self::Service;
}

impl Backend for Handle {
    type Service = Self;

    fn service(&self) -> Self {
        self.clone()
    }
}

/// A running server; it stops when dropped.
pub struct Server {
    pub address: SocketAddr,
    pub runtime: Runtime,
    stop: Option<oneshot::Sender<()>>,
    serving: Option<JoinHandle<()>>,
    backend: Option<Box<dyn Any + Send + Sync>>,
}

impl Server {
    pub fn start(backend: impl Backend) -> Self {
        Self::with(backend, HttpOptions::default())
    }

    pub fn with(backend: impl Backend, options: HttpOptions) -> Self {
        Self::with_policy(backend, options, ListenerPolicy::default(), None)
    }

    /// A server with this listener policy, and optionally TLS.
    pub fn with_policy(backend: impl Backend, options: HttpOptions, policy: ListenerPolicy, tls: Option<Tls>) -> Self {
        Self::from_server(highwater_http::Server::new(backend.service(), options), policy, tls).keeping(backend)
    }

    /// Keeps a node running until this server stops.
    pub fn keeping(self, backend: impl Backend) -> Self {
        Self { backend: Some(Box::new(backend)), ..self }
    }

    /// Runs a prebuilt server.
    pub fn from_server<S: Service>(
        server: highwater_http::Server<S>,
        policy: ListenerPolicy,
        tls: Option<Tls>,
    ) -> Self {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().expect("a runtime");
        let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).expect("a port");
        let address = listener.local_addr().expect("an address");
        let (stop, stopped) = oneshot::channel::<()>();
        let listener = Listener { socket: listener, tls, front: policy };
        let serving = runtime.spawn(async move {
            let until = async {
                stopped.await.ok();
            };
            let threads = highwater_http::ConnectionThreads::start().expect("threads");
            server.over(threads).serve(vec![listener], until).await.expect("a loopback listener is served");
        });
        Self { address, runtime, stop: Some(stop), serving: Some(serving), backend: None }
    }

    /// Opens a connection whose reads end after ten seconds.
    pub fn connect(&self) -> TcpStream {
        let stream = TcpStream::connect(self.address).expect("the server listens");
        stream.set_read_timeout(Some(Duration::from_secs(10))).expect("a timeout");
        stream.set_nodelay(true).expect("no delay");
        stream
    }

    /// Sends one request with `Host` and any `Content-Length`, and reads the response.
    pub fn request(&self, method: &str, target: &str, headers: &[(&str, &str)], body: &[u8]) -> RawResponse {
        let mut stream = self.connect();
        stream.write_all(&request(method, target, headers, body)).expect("the request is taken");
        RawResponse::read(&mut stream, method)
    }

    /// Stops the server and waits until every connection has ended.
    pub fn stop(&mut self) {
        if let Some(stop) = self.stop.take() {
            stop.send(()).ok();
        }
        if let Some(serving) = self.serving.take() {
            self.runtime.block_on(serving).expect("the server ends");
        }
        // A handle keeps files open, and so keeps the space of deleted ones in use.
        self.backend = None;
    }
}

/// The bytes of a request.
pub fn request(method: &str, target: &str, headers: &[(&str, &str)], body: &[u8]) -> Vec<u8> {
    let mut head = format!("{method} {target} HTTP/1.1\r\n");
    let has = |name: &str| headers.iter().any(|(other, _)| other.eq_ignore_ascii_case(name));
    if !has("host") {
        head.push_str("Host: localhost:4437\r\n");
    }
    if !has("content-length") && !has("transfer-encoding") && (!body.is_empty() || method == "POST") {
        head.push_str(&format!("Content-Length: {}\r\n", body.len()));
    }
    for (name, value) in headers {
        head.push_str(&format!("{name}: {value}\r\n"));
    }
    [head.as_bytes(), b"\r\n", body].concat()
}

/// A raw HTTP response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RawResponse {
    pub status: u16,
    pub headers: Vec<(String, String)>,
    pub body: Vec<u8>,
}

impl RawResponse {
    /// Reads one response, and panics if the connection ends first.
    pub fn read(stream: &mut TcpStream, method: &str) -> Self {
        Self::try_read(stream, method).expect("a whole answer")
    }

    /// Reads one response, or reports how the connection ended.
    pub fn try_read(stream: &mut impl Read, method: &str) -> Result<Self, String> {
        let mut bytes = Vec::new();
        let end = loop {
            if let Some(at) = find(&bytes, b"\r\n\r\n") {
                break at + 4;
            }
            let mut byte = [0];
            match stream.read(&mut byte) {
                Ok(0) => return Err("the connection ended in the head".to_owned()),
                Ok(_) => bytes.push(byte[0]),
                Err(error) => return Err(error.to_string()),
            }
        };
        let head = String::from_utf8_lossy(&bytes[..end - 4]).into_owned();
        let mut lines = head.split("\r\n");
        let status = lines.next().and_then(|line| line.split(' ').nth(1)).and_then(|code| code.parse().ok());
        let status = status.ok_or("no status line")?;
        let headers =
            lines.filter_map(|line| line.split_once(": ")).map(|(n, v)| (n.to_ascii_lowercase(), v.to_owned()));
        let mut answer = Self { status, headers: headers.collect(), body: Vec::new() };
        let length = answer.header("content-length").and_then(|text| text.parse().ok()).unwrap_or(0);
        if method != "HEAD" && !matches!(status, 100..=199 | 204 | 304) {
            answer.body = vec![0; length];
            stream.read_exact(&mut answer.body).map_err(|error| error.to_string())?;
        }
        Ok(answer)
    }

    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(other, _)| other == name).map(|(_, value)| value.as_str())
    }

    /// The headers as the reference parsers take them.
    pub fn pairs(&self) -> impl Iterator<Item = (&str, &[u8])> + Clone {
        self.headers.iter().map(|(name, value)| (name.as_str(), value.as_bytes()))
    }

    /// The code in the body of an error.
    pub fn code(&self) -> String {
        let body: serde_json::Value = serde_json::from_slice(&self.body).unwrap_or_default();
        body["error"]["code"].as_str().unwrap_or_default().to_owned()
    }

    /// The status and the error code, for table tests.
    pub fn status_and_code(&self) -> (u16, String) {
        (self.status, self.code())
    }

    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    /// `Stream-Next-Offset` as a number.
    pub fn next(&self) -> u64 {
        self.header("stream-next-offset").and_then(|text| text.parse().ok()).expect("an offset")
    }
}

fn find(bytes: &[u8], what: &[u8]) -> Option<usize> {
    memchr::memmem::find(bytes, what)
}

/// A body's digest in hexadecimal.
pub fn digest(body: &[u8]) -> String {
    Digest::of(body).to_string()
}

/// A snapshot's digest in hexadecimal.
pub fn snapshot_digest(content_type: &str, body: &[u8]) -> String {
    let length = (content_type.len() as u64).to_le_bytes();
    Digest::of(&[&length[..], content_type.as_bytes(), body].concat()).to_string()
}
