//! An XRPC client for one account on one PDS.

use crate::exit::{self, Status};
use crate::output;
use anyhow::{Context as _, Result};
use serde_json::Value;
use std::io::Read;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use ureq::http::Response;
use ureq::tls::{Certificate, RootCerts, TlsConfig};
use ureq::{Agent, Body, SendBody};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// A server checks a whole repository before it responds to an import.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(900);
const RATE_LIMIT_WAIT_SECONDS_MAX: u64 = 3_600;

/// An XRPC error response.
#[derive(Debug, thiserror::Error)]
#[error("{url}: {name}: {message}")]
pub struct Rejected {
    url: String,
    pub status: u16,
    pub name: String,
    pub message: String,
}

#[derive(Clone)]
pub struct Remote {
    agent: Agent,
    pub url: String,
    pub token: Option<String>,
}

impl Remote {
    pub fn new(url: &str) -> Self {
        let url = url.trim().trim_end_matches('/');
        let roots =
            highwater_client::trusted_certificates().into_iter().map(|der| Certificate::from_der(&der).to_owned());
        // ureq brings no cryptography.
        #[expect(deprecated, reason = "`deny.toml` says why TLS uses ring")]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let tls = TlsConfig::builder().root_certs(RootCerts::from(roots)).unversioned_rustls_crypto_provider(provider);
        let config = Agent::config_builder()
            .http_status_as_error(false)
            .timeout_connect(Some(CONNECT_TIMEOUT))
            .timeout_recv_response(Some(RESPONSE_TIMEOUT))
            .tls_config(tls.build());
        let url = if url.contains("://") { url.to_owned() } else { format!("https://{url}") };
        Self { agent: config.build().into(), url, token: None }
    }

    /// Whether this server refused a request in a way that repeating it is unlikely to change.
    pub fn has_refused(&self, error: &anyhow::Error) -> bool {
        let Some(rejected) = error.downcast_ref::<Rejected>() else { return false };
        // The next run logs in again, which replaces an expired token.
        let is_temporary = matches!(rejected.status, 408 | 429 | 500 | 502..) || rejected.name == "ExpiredToken";
        rejected.url.starts_with(&format!("{}/xrpc/", self.url)) && !is_temporary
    }

    fn method_url(&self, method: &str) -> String {
        let namespace = if method.starts_with("app.") { "" } else { "com.atproto." };
        format!("{}/xrpc/{namespace}{method}", self.url)
    }

    fn authorized<B>(&self, request: ureq::RequestBuilder<B>) -> ureq::RequestBuilder<B> {
        match &self.token {
            Some(token) => request.header("authorization", format!("Bearer {token}")),
            None => request,
        }
    }

    /// Sends a request, again after each rate limit. `send` must therefore be repeatable.
    fn exchange(
        &self,
        method: &str,
        mut send: impl FnMut(&str) -> Result<Result<Response<Body>, ureq::Error>>,
    ) -> Result<Response<Body>> {
        let url = self.method_url(method);
        loop {
            let mut response = send(&url)?.map_err(|error| exit::with(Status::Later, format!("{url}: {error}")))?;
            if response.status().is_success() {
                return Ok(response);
            }
            if let Some(seconds) = rate_limit_wait(&response) {
                eprintln!("{url}: rate limit reached; waiting {seconds} s");
                std::thread::sleep(Duration::from_secs(seconds));
                continue;
            }
            let body: Value = response.body_mut().read_json().unwrap_or_default();
            let [name, message] = ["error", "message"].map(|field| output::escape(body[field].as_str().unwrap_or("-")));
            return Err(Rejected { url, status: response.status().as_u16(), name, message }.into());
        }
    }

    pub fn download(&self, method: &str, query: &[(&str, &str)]) -> Result<Response<Body>> {
        self.exchange(method, |url| Ok(self.authorized(self.agent.get(url)).query_pairs(query.iter().copied()).call()))
    }

    pub fn get(&self, method: &str, query: &[(&str, &str)]) -> Result<Value> {
        json(self.download(method, query)?)
    }

    /// Calls a procedure. `Null` sends no body.
    pub fn post(&self, method: &str, input: &Value) -> Result<Value> {
        json(self.exchange(method, |url| {
            let request = self.authorized(self.agent.post(url));
            Ok(if input.is_null() { request.send_empty() } else { request.send_json(input) })
        })?)
    }

    /// Streams what `open` returns, a media type and a body, to a procedure.
    pub fn upload<R: Read>(&self, method: &str, mut open: impl FnMut() -> Result<(String, R)>) -> Result<Value> {
        json(self.exchange(method, |url| {
            let (media_type, mut body) = open()?;
            Ok(self.authorized(self.agent.post(url)).content_type(media_type).send(SendBody::from_reader(&mut body)))
        })?)
    }
}

fn rate_limit_wait(response: &Response<Body>) -> Option<u64> {
    let number = |name: &str| response.headers().get(name)?.to_str().ok()?.parse::<u64>().ok();
    let now = SystemTime::UNIX_EPOCH.elapsed().ok()?.as_secs();
    let seconds = number("retry-after").or_else(|| Some(number("ratelimit-reset")?.saturating_sub(now)))?;
    (response.status() == 429 && seconds <= RATE_LIMIT_WAIT_SECONDS_MAX).then_some(seconds.max(1))
}

fn json(mut response: Response<Body>) -> Result<Value> {
    let bytes = response.body_mut().read_to_vec().map_err(|error| exit::with(Status::Later, error.to_string()))?;
    if bytes.is_empty() { Ok(Value::Null) } else { serde_json::from_slice(&bytes).context("the response is not JSON") }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpListener;

    /// The first byte of a TLS record of the handshake.
    const HANDSHAKE: u8 = 22;

    #[test]
    fn address_without_a_scheme_is_reached_over_tls() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let remote = Remote::new(&listener.local_addr().expect("an address").to_string());
        let client = std::thread::spawn(move || remote.get("server.describeServer", &[]));
        let mut first = [0];
        let read = listener.accept().and_then(|(mut connection, _)| connection.read_exact(&mut first));
        let error = client.join().expect("no panic").expect_err("the server has hung up");
        assert!(read.is_ok() && first == [HANDSHAKE], "{error:#}");
    }
}
