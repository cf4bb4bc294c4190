//! The library's HTTP client. Its own limits the time of a whole request; this one limits the time without progress.

use super::attempt::{self, Mode};
use super::environment::is_true;
use super::expected::Expected;
use super::failure::{ErrorBody, Seen};
use super::link::{BUFFERED_BYTES_MAX, BYTES_PER_SECOND_MIN, LARGE_BYTES, RECHECK_INTERVAL};
use super::observed::Observed;
use super::refusal::Refusal;
use super::upload::Upload;
use crate::traffic::ARRIVED_BYTES;
use anyhow::{Result, ensure};
use bytes::Bytes;
use highwater_base::Lock as _;
use http_body_util::BodyExt as _;
use hyper::StatusCode;
use hyper::body::{Body, Frame};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody, HttpService,
};
use object_store::{ClientConfigKey as Key, ClientOptions};
use reqwest::{Certificate, NoProxy, Proxy};
use rustls::pki_types::CertificateDer;
use std::collections::VecDeque;
use std::pin::{Pin, pin};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, Sleep, sleep};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a request or a response may make no progress.
const STALL_TIMEOUT: Duration = Duration::from_secs(20);
/// Fewer bytes are no progress. A proxy can keep a dead response open with a space now and then.
const PROGRESS_BYTES: usize = 256;
/// The rest of an error's body is not read.
const ERROR_BYTES_MAX: usize = 64 << 10;

#[derive(Debug, Clone)]
pub(super) struct Connector {
    roots: Vec<Certificate>,
    pub observed: Arc<Observed>,
}

/// A request from its start to the end of its response.
struct InFlight {
    observed: Arc<Observed>,
    generation: u64,
    buffered_bytes: u64,
    mode: Mode,
}

impl InFlight {
    fn begin(observed: Arc<Observed>, bytes: u64) -> Self {
        let buffered_bytes = bytes.min(BUFFERED_BYTES_MAX);
        observed.link.locked().buffered_bytes += buffered_bytes;
        Self { generation: observed.generation.load(Relaxed), observed, buffered_bytes, mode: attempt::mode() }
    }

    /// How long it may make no progress. `alone` is what it would get if it had a slow link to itself.
    fn silence_max(&self, alone: Duration) -> Duration {
        let shared = self.observed.silence_max();
        match self.mode {
            Mode::Plain => alone,
            Mode::LongTimeout => shared.max(alone),
            Mode::ShortTimeout => shared,
        }
    }

    fn drop_connections(&self) {
        self.observed.generation.fetch_max(self.generation + 1, Relaxed);
    }

    fn failed(&self, error: reqwest::Error) -> HttpError {
        if !error.is_connect() {
            self.drop_connections();
        }
        // Every request can be repeated, so the kind need not say whether it was sent.
        let kind = if error.is_builder() { HttpErrorKind::Unknown } else { HttpErrorKind::Request };
        HttpError::new_boxed(kind, format!("{:#}", anyhow::Error::new(error.without_url())).into())
    }

    fn stalled(&self, timeout: Duration) -> HttpError {
        self.drop_connections();
        attempt::report(Some(Seen::Silence));
        // The library does not repeat a request after an error of an unknown kind.
        let kind = if self.mode == Mode::ShortTimeout { HttpErrorKind::Unknown } else { HttpErrorKind::Timeout };
        HttpError::new_boxed(kind, format!("no response within {} s", timeout.as_secs()).into())
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.observed.link.locked().buffered_bytes -= self.buffered_bytes;
    }
}

impl Connector {
    pub fn new(roots: Vec<CertificateDer<'static>>) -> Self {
        let usable = roots.into_iter().filter(|root| rustls::RootCertStore::empty().add(root.clone()).is_ok());
        Self { roots: usable.filter_map(|root| Certificate::from_der(&root).ok()).collect(), observed: Arc::default() }
    }

    /// Also trusts the certificate authorities in a PEM file.
    pub fn trust(&mut self, bundle: &[u8]) -> Result<()> {
        let roots = Certificate::from_pem_bundle(bundle)?;
        ensure!(!roots.is_empty(), "it has no PEM certificate");
        self.roots.extend(roots);
        Ok(())
    }

    fn transport(&self, options: &ClientOptions, stall_timeout: Duration) -> reqwest::Result<Transport> {
        let pool = Mutex::new((0, self.client(options)?));
        Ok(Transport { connector: self.clone(), options: options.clone(), pool, stall_timeout })
    }

    fn client(&self, options: &ClientOptions) -> reqwest::Result<reqwest::Client> {
        let value = |key| options.get_config_value(&key);
        let is_set = |key| value(key).is_some_and(|value| is_true(&value));
        let of_proxy = Certificate::from_pem_bundle(value(Key::ProxyCaCertificate).unwrap_or_default().as_bytes())?;
        let mut builder = reqwest::Client::builder()
            .user_agent(
                value(Key::UserAgent).unwrap_or_else(|| concat!("highwater/", env!("CARGO_PKG_VERSION")).to_owned()),
            )
            .connect_timeout(CONNECT_TIMEOUT)
            .default_headers(options.get_default_headers().cloned().unwrap_or_default())
            .dns_resolver(std::sync::Arc::new(super::resolver::Resolver))
            .http1_only()
            .https_only(!is_set(Key::AllowHttp))
            .tls_certs_only(self.roots.iter().cloned().chain(of_proxy))
            .danger_accept_invalid_certs(is_set(Key::AllowInvalidCertificates));
        if let Some(url) = value(Key::ProxyUrl) {
            builder = builder.proxy(
                Proxy::all(url)?.no_proxy(value(Key::ProxyExcludes).and_then(|list| NoProxy::from_string(&list))),
            );
        }
        builder.build()
    }
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let transport = self.transport(options, STALL_TIMEOUT);
        transport
            .map(HttpClient::new)
            .map_err(|error| object_store::Error::Generic { store: "HTTP", source: error.into() })
    }
}

#[derive(Debug)]
struct Transport {
    connector: Connector,
    options: ClientOptions,
    /// The open connections, and their [`Observed::generation`].
    pool: Mutex<(u64, reqwest::Client)>,
    stall_timeout: Duration,
}

/// Reports the code of an error, and leaves the library a summary of its body to quote.
async fn read_refusal(response: HttpResponse, observed: &Observed) -> Result<HttpResponse, HttpError> {
    let (head, mut body) = response.into_parts();
    let mut bytes = Vec::new();
    while bytes.len() < ERROR_BYTES_MAX
        && let Some(frame) = body.frame().await
    {
        bytes.extend_from_slice(&frame?.into_data().unwrap_or_default());
    }
    let text = String::from_utf8_lossy(&bytes).into_owned();
    let ErrorBody { code, region, summary } =
        ErrorBody::parse(&text).unwrap_or(ErrorBody { code: String::new(), region: None, summary: text });
    let region = region.or_else(|| Some(head.headers.get("x-amz-bucket-region")?.to_str().ok()?.to_owned()));
    let refusal = Refusal { status: head.status.as_u16(), code, region };
    observed.record_refusal(&refusal);
    attempt::report(Some(Seen::Refusal(refusal)));
    if head.status == StatusCode::TOO_MANY_REQUESTS && attempt::mode() != Mode::Plain {
        return Err(HttpError::new_boxed(HttpErrorKind::Unknown, format!("{}: {summary}", head.status).into()));
    }
    Ok(HttpResponse::from_parts(head, summary.into()))
}

impl Transport {
    fn client(&self, generation: u64) -> reqwest::Result<reqwest::Client> {
        let mut pool = self.pool.locked();
        if pool.0 < generation {
            *pool = (generation, self.connector.client(&self.options)?);
        }
        Ok(pool.1.clone())
    }

    async fn send(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (head, mut body) = request.into_parts();
        let left = body.content_length() as u64;
        let mut chunks = VecDeque::new();
        while let Some(frame) = body.frame().await {
            chunks.extend(frame?.into_data().ok().filter(|chunk| !chunk.is_empty()));
        }
        attempt::report(None);
        let in_flight = InFlight::begin(self.connector.observed.clone(), left);
        let client = self.client(in_flight.generation).map_err(|error| in_flight.failed(error))?;
        // The request is signed already, so add no header here. The HTTP client adds only `Host`, which the signature
        // covers, and `Accept`, `User-Agent`, `Content-Length` and the default headers, which it need not cover.
        let request = client.request(head.method.clone(), head.uri.to_string());
        let (sent, mut progress) = watch::channel(0);
        let body =
            if left == 0 { Bytes::new().into() } else { reqwest::Body::wrap(Upload::new(&head.method, chunks, sent)) };
        let mut response = pin!(request.headers(head.headers).body(body).send());
        let started = Instant::now();
        let mut progressed = started;
        let mut timeout = Duration::ZERO;
        let response = loop {
            let buffered = BUFFERED_BYTES_MAX.min(*progress.borrow_and_update());
            let alone = self.stall_timeout + Duration::from_secs(buffered / BYTES_PER_SECOND_MIN);
            // Other uploads may have begun to share the link. Those that have ended since have delayed this one too.
            timeout = timeout.max(in_flight.silence_max(alone));
            let Some(wait) = timeout.checked_sub(progressed.elapsed()) else { return Err(in_flight.stalled(timeout)) };
            tokio::select! {
                biased;
                response = &mut response => break response.map_err(|error| in_flight.failed(error))?,
                Ok(()) = progress.changed() => {
                    progressed = Instant::now();
                    in_flight.observed.progress.fetch_add(u64::from(left >= LARGE_BYTES), Relaxed);
                }
                () = sleep(wait.min(RECHECK_INTERVAL)) => {}
            }
        };
        let is_success = response.status().is_success();
        // A refusal can arrive before the upload has ended.
        if is_success || left == 0 {
            in_flight.observed.link.locked().record(left, started.elapsed());
            ARRIVED_BYTES.fetch_add(left, Relaxed);
        }
        in_flight.observed.record_date(&response);
        let timeout = in_flight.silence_max(self.stall_timeout);
        let deadline = Box::pin(sleep(timeout));
        let watched = |body| HttpResponseBody::new(Download { body, in_flight, timeout, deadline, bytes: 0 });
        let response = hyper::Response::from(response).map(watched);
        if !is_success {
            return read_refusal(response, &self.connector.observed).await;
        }
        match Expected::of(&head.method, &head.uri) {
            Some(expected) => expected.require(response).await,
            None => Ok(response),
        }
    }
}

impl HttpService for Transport {
    fn call<'a: 'b, 'b>(
        &'a self,
        request: HttpRequest,
    ) -> Pin<Box<dyn Future<Output = Result<HttpResponse, HttpError>> + Send + 'b>>
    where
        Self: 'b,
    {
        Box::pin(self.send(request))
    }
}

/// A response's body, which fails when it stalls.
struct Download {
    body: reqwest::Body,
    in_flight: InFlight,
    timeout: Duration,
    deadline: Pin<Box<Sleep>>,
    /// Received since the deadline was set.
    bytes: usize,
}

impl Body for Download {
    type Data = Bytes;
    type Error = HttpError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, HttpError>>> {
        let timeout = self.timeout;
        if let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(context) {
            if let Some(Ok(frame)) = &frame {
                self.bytes += frame.data_ref().map_or(0, Bytes::len);
            }
            if self.bytes >= PROGRESS_BYTES {
                self.bytes = 0;
                self.deadline.as_mut().reset(Instant::now() + timeout);
            }
            return Poll::Ready(frame.map(|frame| frame.map_err(|error| self.in_flight.failed(error))));
        }
        ready!(self.deadline.as_mut().poll(context));
        Poll::Ready(Some(Err(self.in_flight.stalled(timeout))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    /// Downloads 40 pieces, of which the server sends `count`, one every 50 ms. The timeout is half of that time.
    async fn download(query: &str, count: usize, piece_bytes: usize) -> Result<Bytes, HttpError> {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/?{query}", listener.local_addr().unwrap());
        tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            stream.read_u8().await.unwrap();
            let head = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n", 40 * piece_bytes);
            stream.write_all(head.as_bytes()).await.unwrap();
            for _ in 0..count {
                sleep(Duration::from_millis(50)).await;
                // A client that gives up hangs up. The backtrace of a panic would stall the other downloads on this thread.
                if stream.write_all(&vec![1; piece_bytes]).await.is_err() {
                    return;
                }
            }
            std::future::pending::<()>().await;
        });
        let client = reqwest::Client::builder().no_proxy().tls_certs_only([]).build().unwrap();
        let connector = Connector::new(Vec::new());
        let transport = connector.transport(&ClientOptions::new(), Duration::from_secs(1)).unwrap();
        transport.pool.locked().1 = client;
        transport.send(hyper::Request::get(url).body(Bytes::new().into()).unwrap()).await?.into_body().bytes().await
    }

    #[tokio::test]
    async fn other_body_is_no_empty_listing() {
        #[expect(deprecated, reason = "`deny.toml` says why TLS uses ring")]
        drop(rustls::crypto::ring::default_provider().install_default());
        let (s3, azure) = tokio::join!(
            download("list-type=2&prefix=a", 40, PROGRESS_BYTES),
            download("restype=container&comp=list", 40, PROGRESS_BYTES)
        );
        assert_eq!([s3, azure].map(|listing| listing.unwrap_err().kind()), [HttpErrorKind::Unknown; 2]);
    }

    #[tokio::test]
    async fn only_a_stalled_download_times_out() {
        #[expect(deprecated, reason = "`deny.toml` says why TLS uses ring")]
        drop(rustls::crypto::ring::default_provider().install_default());
        let (slow, stalled, trickling) =
            tokio::join!(download("", 40, PROGRESS_BYTES), download("", 2, PROGRESS_BYTES), download("", 40, 1));
        assert_eq!(slow.unwrap().len(), 40 * PROGRESS_BYTES);
        assert_eq!([stalled, trickling].map(|body| body.unwrap_err().kind()), [HttpErrorKind::Timeout; 2]);
    }
}
