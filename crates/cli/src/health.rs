//! `highwater health`: checks whether a local server is ready, for scripts and container health checks.

use crate::exit::{self, Status};
use crate::{output, setup};
use anyhow::Result;
use highwater_client::{Client, Options, TokenSource, Unanswered, Verb};
use serde::Serialize;
use std::time::{Duration, Instant};

/// The timeout of the health check.
const TIMEOUT: Duration = Duration::from_secs(4);

#[derive(Serialize)]
struct Health {
    ready: bool,
    reason: Option<String>,
}

/// The pause between attempts while waiting.
const PAUSE: Duration = Duration::from_millis(50);

/// Asks `/readyz` below `url`, for up to `wait_seconds` until the server is ready.
pub fn run(url: &str, wait_seconds: u64, json: bool) -> Result<()> {
    let url = url.trim_end_matches('/');
    let host = url.strip_prefix("https://").or(url.strip_prefix("http://"));
    if host.is_none_or(|host| host.contains('/')) {
        let words = format!("{url} is not a server URL; use a form such as http://127.0.0.1:4437");
        return Err(exit::with(Status::Wrong, words));
    }
    let client = client(url)?;
    let started = Instant::now();
    let response = loop {
        let is_last = started.elapsed().as_secs() >= wait_seconds;
        // A caller that waits wants to use the PDS next. In the end, a server without it is still ready, and says so.
        let response = get(&client, &format!("{url}/readyz{}", if is_last { "" } else { "?pds" }));
        if matches!(response, Ok((200, _))) || client.mistake().is_some() || is_last {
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
            setup::check(&client, url)?;
            Err(exit::with(Status::Later, format!("the server at {url} is not ready: {reason}")))
        }
        _ => Ok(()),
    }
}

/// A client for [`get_ready`]. The endpoint needs no key, so none is sent.
pub fn client(url: &str) -> Result<Client> {
    let ca_file = Options::from_environment().ca_file.filter(|_| url.starts_with("https:"));
    Ok(Client::new(Options { token: TokenSource::none(), patience: TIMEOUT, ca_file })?)
}

/// The status and the body of the response.
pub fn get_ready(client: &Client, url: &str) -> Result<(u16, String), Unanswered> {
    get(client, &format!("{url}/readyz"))
}

fn get(client: &Client, url: &str) -> Result<(u16, String), Unanswered> {
    let response = client.manage(Verb::Get, url, None, None)?;
    Ok((response.status, String::from_utf8_lossy(&response.body).into_owned()))
}
