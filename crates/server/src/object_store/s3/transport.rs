//! The S3 library's HTTP client. Its own limits the time of a whole request; this one limits the time without progress.

use anyhow::{Result, ensure};
use bytes::Bytes;
use highwater_base::Lock as _;
use highwater_client::settings_file;
use http_body_util::BodyExt as _;
use hyper::body::{Body, Frame, SizeHint};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody, HttpService,
};
use object_store::{ClientConfigKey as Key, ClientOptions};
use reqwest::{Certificate, NoProxy, Proxy};
use std::collections::VecDeque;
use std::convert::Infallible;
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};
use std::time::{Duration, SystemTime};
use tokio::sync::watch;
use tokio::time::{Instant, Sleep, sleep};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a request or a response may make no progress.
const STALL_TIMEOUT: Duration = Duration::from_secs(20);
/// Up to this much of an upload can be in buffers, where its progress cannot be seen.
const BUFFERED_BYTES_MAX: u64 = 4 << 20;
/// The rate at which those buffers are given time to drain.
pub(super) const DRAINED_BYTES_PER_SECOND: u64 = 32 << 10;
const FRAME_BYTES: usize = 32 << 10;

pub(super) fn is_true(text: &str) -> bool {
    ["1", "true", "on", "yes", "y"].iter().any(|word| text.eq_ignore_ascii_case(word))
}

#[derive(Debug, Clone)]
pub(super) struct Connector {
    roots: Vec<Certificate>,
    pub clock: ProviderClock,
}

/// The `Date` of the last successful response, and when that arrived.
#[derive(Debug, Clone, Default)]
pub(super) struct ProviderClock(Arc<Mutex<Option<(SystemTime, Instant)>>>);

impl ProviderClock {
    pub fn now(&self) -> Option<SystemTime> {
        let (date, arrived) = (*self.0.locked())?;
        date.checked_add(arrived.elapsed())
    }

    fn observe(&self, response: &reqwest::Response) {
        let text = response.headers().get("date").filter(|_| response.status().is_success());
        if let Some(date) = text.and_then(|text| httpdate::parse_http_date(text.to_str().ok()?).ok()) {
            *self.0.locked() = Some((date, Instant::now()));
        }
    }
}

impl Connector {
    /// Trusts the system's and the built-in certificate authorities, and those in the file `bundle`.
    pub fn new(bundle: Option<&str>) -> Result<Self> {
        let mut roots = Vec::new();
        if let Some(path) = bundle {
            roots = Certificate::from_pem_bundle(&settings_file::read(path)?)?;
            ensure!(!roots.is_empty(), "{path} has no PEM certificate");
        }
        let usable = highwater_client::trusted_certificates()
            .into_iter()
            .filter(|root| rustls::RootCertStore::empty().add(root.clone()).is_ok());
        roots.extend(usable.filter_map(|root| Certificate::from_der(&root).ok()));
        Ok(Self { roots, clock: ProviderClock::default() })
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
        let client =
            self.client(options).map_err(|error| object_store::Error::Generic { store: "S3", source: error.into() })?;
        Ok(HttpClient::new(Transport { client, stall_timeout: STALL_TIMEOUT, clock: self.clock.clone() }))
    }
}

#[derive(Debug)]
struct Transport {
    client: reqwest::Client,
    stall_timeout: Duration,
    clock: ProviderClock,
}

fn failed(error: reqwest::Error) -> HttpError {
    // Every request can be repeated, so the kind need not say whether it was sent.
    let kind = if error.is_builder() { HttpErrorKind::Unknown } else { HttpErrorKind::Request };
    HttpError::new_boxed(kind, format!("{:#}", anyhow::Error::new(error.without_url())).into())
}

fn stalled(timeout: Duration) -> HttpError {
    HttpError::new_boxed(HttpErrorKind::Timeout, format!("no response within {} s", timeout.as_secs()).into())
}

impl Transport {
    async fn send(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (head, mut body) = request.into_parts();
        let left = body.content_length() as u64;
        let mut chunks = VecDeque::new();
        while let Some(frame) = body.frame().await {
            chunks.extend(frame?.into_data().ok().filter(|chunk| !chunk.is_empty()));
        }
        // The request is signed already, so add no header here. The HTTP client adds only `Host`, which the signature
        // covers, and `Accept`, `User-Agent` and `Content-Length`, which it need not cover.
        let request = self.client.request(head.method, head.uri.to_string());
        let (sent, mut progress) = watch::channel(0);
        let body = if left == 0 { Bytes::new().into() } else { reqwest::Body::wrap(Upload { chunks, left, sent }) };
        let mut response = pin!(request.headers(head.headers).body(body).send());
        let response = loop {
            let buffered = BUFFERED_BYTES_MAX.min(*progress.borrow_and_update());
            let timeout = self.stall_timeout + Duration::from_secs(buffered / DRAINED_BYTES_PER_SECOND);
            tokio::select! {
                response = &mut response => break response.map_err(failed)?,
                Ok(()) = progress.changed() => {}
                () = sleep(timeout) => return Err(stalled(timeout)),
            }
        };
        self.clock.observe(&response);
        let timeout = self.stall_timeout;
        let watched = |body| HttpResponseBody::new(Download { body, timeout, deadline: Box::pin(sleep(timeout)) });
        Ok(hyper::Response::from(response).map(watched))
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

/// A request's body, which counts the bytes that the connection has taken.
struct Upload {
    chunks: VecDeque<Bytes>,
    left: u64,
    sent: watch::Sender<u64>,
}

impl Body for Upload {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let Some(mut chunk) = self.chunks.pop_front() else { return Poll::Ready(None) };
        if chunk.len() > FRAME_BYTES {
            self.chunks.push_front(chunk.split_off(FRAME_BYTES));
        }
        self.left -= chunk.len() as u64;
        self.sent.send_modify(|sent| *sent += chunk.len() as u64);
        Poll::Ready(Some(Ok(Frame::data(chunk))))
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.left)
    }
}

/// A response's body, which fails when it stalls.
struct Download {
    body: reqwest::Body,
    timeout: Duration,
    deadline: Pin<Box<Sleep>>,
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
            self.deadline.as_mut().reset(Instant::now() + timeout);
            return Poll::Ready(frame.map(|frame| frame.map_err(failed)));
        }
        ready!(self.deadline.as_mut().poll(context));
        Poll::Ready(Some(Err(stalled(timeout))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    /// Downloads 40 bytes, of which the server sends `count`, one every 50 ms. The timeout is half of that time.
    async fn download(count: usize) -> Result<Bytes, HttpError> {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            stream.read_u8().await.unwrap();
            stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 40\r\n\r\n").await.unwrap();
            for _ in 0..count {
                sleep(Duration::from_millis(50)).await;
                stream.write_u8(1).await.unwrap();
            }
            std::future::pending::<()>().await;
        });
        let client = reqwest::Client::builder().no_proxy().tls_certs_only([]).build().unwrap();
        let transport = Transport { client, stall_timeout: Duration::from_secs(1), clock: ProviderClock::default() };
        transport.send(hyper::Request::get(url).body(Bytes::new().into()).unwrap()).await?.into_body().bytes().await
    }

    #[tokio::test]
    async fn only_a_stalled_download_times_out() {
        drop(rustls::crypto::ring::default_provider().install_default());
        let (slow, stalled) = tokio::join!(download(40), download(2));
        assert_eq!(slow.unwrap().len(), 40);
        assert_eq!(stalled.unwrap_err().kind(), HttpErrorKind::Timeout);
    }
}
