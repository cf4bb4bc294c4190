//! `highwater key|account|plan …`: access control on a running server, and the admin HTTP client that other commands
//! share.

mod account;
pub mod arguments;
mod key;
mod plan;

use crate::exit::{self, Status};
use crate::setup::NO_RESPONSE;
use crate::{output, setup};
use anyhow::{Context as _, Result};
use arguments::Target;
use highwater_client::error_body::ErrorBody;
use highwater_client::queue::Problem;
use highwater_client::{Client, Mistake, Nodes, Options, TokenSource, Unanswered, Verb, Why};
use serde::Serialize;
use serde_json::{Value, json};
use std::time::{Duration, Instant};

pub use account::run as account;
pub use highwater_client::queue::segment;
pub use key::{random_credential, run as key};
pub use plan::run as plan;

/// How long to retry refused connections, so that a command can run right after the server is started.
const STARTUP_GRACE: Duration = Duration::from_secs(10);
/// Between two attempts to connect.
const PAUSE: Duration = Duration::from_millis(100);

/// An admin client for one server.
pub struct Server {
    client: Client,
    url: String,
}

/// What a proxy sends in place of a listing while its server restarts.
#[derive(Debug, thiserror::Error)]
#[error(
    "{url}: status {status}, which is not from a Highwater server; check the URL, and that its proxy reaches the server"
)]
pub(crate) struct ProxyResponse {
    url: String,
    status: u16,
}

impl Server {
    pub fn new(target: &Target) -> Result<Self> {
        Self::with_options(target, Options::from_environment())
    }

    /// For requests that the server works on for a long time before it responds.
    pub fn with_timeout(target: &Target, timeout: Duration) -> Result<Self> {
        let mut options = Options::from_environment();
        options.patience = timeout;
        Self::with_options(target, options)
    }

    fn with_options(target: &Target, mut options: Options) -> Result<Self> {
        setup::check_url(&target.url)?;
        if let Some(key) = &target.key {
            options.token = TokenSource::fixed(key);
        }
        let client = Client::new(options).context("cannot set up the HTTP client")?;
        Ok(Self { client, url: target.url.trim_end_matches('/').to_owned() })
    }

    pub fn with_nodes(self, nodes: &Nodes) -> Self {
        Self { client: self.client.with_nodes(nodes.clone()), ..self }
    }

    pub fn get(&self, path: &str) -> Result<Value> {
        self.request(Verb::Get, path, None, None)
    }

    pub fn change(&self, verb: Verb, path: &str, body: &Value) -> Result<Value> {
        self.request(verb, path, None, Some(body))
    }

    /// Sends a request. Returns the response, or an error with the cause and advice.
    pub fn request(&self, verb: Verb, path: &str, request_id: Option<&str>, body: Option<&Value>) -> Result<Value> {
        self.send(verb, path, request_id, body.map(Value::to_string).as_deref().map(str::as_bytes))
    }

    /// As [`Self::request`], with any bytes as the body.
    pub fn send(&self, verb: Verb, path: &str, request_id: Option<&str>, body: Option<&[u8]>) -> Result<Value> {
        let url = format!("{}{path}", self.url);
        let begun = Instant::now();
        let answer = loop {
            let answer = self.client.manage(verb, &url, request_id, body);
            // Nothing was sent, so a retry is safe.
            let waits = matches!(&answer, Err(Unanswered { why: Why::Refused, .. }));
            if !waits || self.client.mistake().is_some() || begun.elapsed() > STARTUP_GRACE {
                break answer;
            }
            std::thread::sleep(PAUSE);
        };
        setup::check(&self.client, &self.url)?;
        let answer = answer.map_err(|unanswered| no_response_error(verb, &url, &unanswered))?;
        if answer.status == 204 {
            return Ok(Value::Null);
        }
        if (200..300).contains(&answer.status) {
            return serde_json::from_slice(&answer.body)
                .with_context(|| format!("{url}: the response is not JSON; check that this is a Highwater server"));
        }
        // The queue API responds with problem details.
        let problem = serde_json::from_slice(&answer.body)
            .map(|Problem { code, detail, .. }| ErrorBody { code, message: detail });
        let body = ErrorBody::parse(&answer.body).or(problem.ok());
        if body.is_none() && matches!(answer.status, 404 | 502 | 504) && path.starts_with("/v1/databases?") {
            return Err(ProxyResponse { url: url.to_string(), status: answer.status }.into());
        }
        let said = match body {
            Some(ErrorBody { code, message }) if message.is_empty() => code,
            Some(ErrorBody { code, message }) => format!("{code}: {}", output::escape(&message)),
            None => format!("status {}", answer.status),
        };
        let status = match answer.status {
            404 => Status::NotFound,
            429 | 503 => Status::Later,
            _ => Status::Failed,
        };
        let hint = match answer.status {
            401 if path.starts_with("/v1/databases") => {
                "; give a key with the scope read in HIGHWATER_TOKEN, or in HIGHWATER_TOKEN_FILE if that is set"
            }
            401 if path == "/v1/tokens" || path.starts_with("/v1/stream/") => {
                "; set a valid API key in HIGHWATER_TOKEN_FILE or HIGHWATER_TOKEN"
            }
            401 => {
                "; give a key with the scope admin in HIGHWATER_TOKEN or --key. HIGHWATER_TOKEN_FILE overrides that variable"
            }
            status => setup::advice(&self.url, status),
        };
        Err(exit::with(status, format!("{url}: {said}{hint}")))
    }
}

/// The error for a request without a response: the cause, whether it may have been applied, and advice.
fn no_response_error(verb: Verb, url: &str, Unanswered { why, said }: &Unanswered) -> anyhow::Error {
    match why {
        Why::Token => setup::error(url, Mistake::TokenFile, said),
        Why::Refused => {
            let waited_s = STARTUP_GRACE.as_secs();
            let words = format!("{url}: no response for {waited_s} s ({said}); nothing was sent; {NO_RESPONSE}");
            exit::with(Status::Later, words)
        }
        Why::Unknown => {
            let known = if verb == Verb::Get { "" } else { "; the outcome is unknown, so check before retrying" };
            exit::with(Status::Later, format!("{url}: no response ({said}); {NO_RESPONSE}{known}"))
        }
    }
}

/// Prints rows under a heading, in columns.
pub fn columns(heading: &[&str], rows: &[Vec<String>]) -> Result<()> {
    use std::io::Write as _;
    let rows: Vec<Vec<String>> = rows.iter().map(|row| row.iter().map(|cell| output::escape(cell)).collect()).collect();
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).chain([heading[column].len()]).max();
    let widths: Vec<usize> = (0..heading.len()).map(|column| width(column).unwrap_or(0)).collect();
    let mut out = std::io::stdout().lock();
    let heading: Vec<String> = heading.iter().map(|text| (*text).to_owned()).collect();
    for row in std::iter::once(&heading).chain(&rows) {
        let line: Vec<String> = row.iter().zip(&widths).map(|(text, width)| format!("{text:width$}")).collect();
        writeln!(out, "{}", line.join("  ").trim_end())?;
    }
    Ok(())
}

/// The texts of a list, joined for a column.
fn joined(texts: &[String], none: &str) -> String {
    if texts.is_empty() { none.to_owned() } else { texts.join(",") }
}

/// A value as one line that is safe to print.
pub fn text(value: &impl Serialize) -> String {
    match json!(value) {
        Value::String(text) => output::escape(&text),
        Value::Null => "-".to_owned(),
        other => other.to_string(),
    }
}
