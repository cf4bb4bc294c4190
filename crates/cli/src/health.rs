//! `highwater health`: checks whether a local server is ready, for scripts and container health checks.

use crate::exit::{self, Status};
use crate::output;
use anyhow::{Context as _, Result};
use highwater_client::{Client, Options, TokenSource, Verb};
use serde::Serialize;
use std::io::{Read as _, Write as _};
use std::net::{TcpStream, ToSocketAddrs as _};
use std::time::{Duration, Instant};

/// The timeout of the health check.
const TIMEOUT: Duration = Duration::from_secs(4);

/// The response size limit. A reason is only one line.
const ANSWER_BYTES_MAX: u64 = 64 << 10;

#[derive(Serialize)]
struct Health {
    ready: bool,
    reason: Option<String>,
}

/// The pause between attempts while waiting.
const PAUSE: Duration = Duration::from_millis(50);

/// Asks `/readyz` below `url`, for up to `wait_seconds` until the server is ready.
pub fn run(url: &str, wait_seconds: u64, json: bool) -> Result<()> {
    let (secure, host) = match url.strip_prefix("https://") {
        Some(host) => (true, Some(host)),
        None => (false, url.strip_prefix("http://")),
    };
    let host = host.map(|rest| rest.trim_end_matches('/'));
    let Some(host) = host.filter(|host| !host.is_empty() && !host.contains('/')) else {
        let words = format!("{url} is not a server URL; use a form such as http://127.0.0.1:4437");
        return Err(exit::with(Status::Wrong, words));
    };
    let started = Instant::now();
    let response = loop {
        let response = if secure { get_over_tls(host) } else { get_ready(host) };
        if matches!(response, Ok((200, _))) || started.elapsed().as_secs() >= wait_seconds {
            break response;
        }
        std::thread::sleep(PAUSE);
    };
    let health = match response {
        // Any further text describes a service that is unavailable.
        Ok((200, body)) => {
            let rest = body.trim().strip_prefix("ready").map(|rest| rest.trim_start_matches(';').trim().to_owned());
            Health { ready: true, reason: rest.filter(|rest| !rest.is_empty()) }
        }
        Ok((status, body)) => Health { ready: false, reason: Some(format!("{status}: {}", body.trim())) },
        Err(error) => Health { ready: false, reason: Some(format!("{error:#}")) },
    };
    if json {
        output::json(&health)?;
    } else if health.ready {
        println!("{}", health.reason.as_ref().map_or("ready".to_owned(), |reason| format!("ready; {reason}")));
    }
    match health.reason {
        Some(reason) if !health.ready => {
            Err(exit::with(Status::Later, format!("the server at {url} is not ready: {reason}")))
        }
        _ => Ok(()),
    }
}

/// As [`get_ready`], over TLS. The endpoint needs no key, so none is sent.
fn get_over_tls(host: &str) -> Result<(u16, String)> {
    let options = Options { token: TokenSource::none(), patience: TIMEOUT, ..Options::from_environment() };
    let client = Client::new(options).context("cannot set up the HTTP client")?;
    let answer = client.manage(Verb::Get, &format!("https://{host}/readyz"), None, None);
    let answer = answer.map_err(anyhow::Error::msg)?;
    Ok((answer.status, String::from_utf8_lossy(&answer.body).into_owned()))
}

/// The status and the body of the response.
pub fn get_ready(host: &str) -> Result<(u16, String)> {
    let with_port = if host.rsplit(']').next().is_some_and(|rest| rest.contains(':')) {
        host.to_owned()
    } else {
        format!("{host}:80")
    };
    let address = with_port.to_socket_addrs()?.next().context("the host name did not resolve")?;
    let mut stream = TcpStream::connect_timeout(&address, TIMEOUT)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.set_write_timeout(Some(TIMEOUT))?;
    write!(stream, "GET /readyz HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n")?;
    let mut answer = Vec::new();
    stream.take(ANSWER_BYTES_MAX).read_to_end(&mut answer)?;
    let answer = String::from_utf8_lossy(&answer);
    let (head, body) = answer.split_once("\r\n\r\n").context("the response is not HTTP")?;
    let status = head.split(' ').nth(1).and_then(|status| status.parse().ok()).context("the response is not HTTP")?;
    Ok((status, body.to_owned()))
}
