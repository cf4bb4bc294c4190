//! Makes the XRPC requests to a relay, and parses its responses.

use super::{Relay, Relays};
use highwater_client::{SetupError, Unanswered, Verb};
use highwater_node::data_dir::rehearsal;
use highwater_pds::relay::delivery::Lookup;
use highwater_pds::relay::health::Check;
use highwater_pds::relay::{Report, is_transient, is_web_page};
use serde_json::{Value, json};
use std::sync::Arc;

/// Characters that are kept of a relay's text, which reaches terminals and logs.
const TEXT_CHARS_MAX: usize = 200;

#[derive(Debug, thiserror::Error)]
pub(super) enum RelayError {
    #[error(transparent)]
    Setup(#[from] Arc<SetupError>),
    #[error(transparent)]
    Unanswered(#[from] Unanswered),
    #[error(transparent)]
    Refused(#[from] std::io::Error),
    #[error("status {0}")]
    Status(u16),
    #[error("its URL serves a web page, so it may not be a relay")]
    WebPage,
}

pub(super) fn text(value: &Value) -> Option<String> {
    value.as_str().map(|text| text.chars().filter(|c| !c.is_control()).take(TEXT_CHARS_MAX).collect())
}

/// A relay's response to `getHostStatus`.
pub(super) struct HostStatus {
    /// For the status page.
    pub report: Result<Report, RelayError>,
    /// The same, but with 0 for the cursor -1, which indigo reports until it has read an event.
    pub normalized: Report,
    is_unknown: bool,
}

impl HostStatus {
    pub(super) fn check(&self) -> Check<'_> {
        match &self.report {
            Ok(_) if self.is_unknown => Check::HostNotFound,
            Ok(_) => Check::Reported(&self.normalized),
            Err(_) => Check::Failed,
        }
    }
}

impl Relays {
    pub(super) fn call_request_crawl(&self, relay: &Relay) -> Result<(u16, Value), RelayError> {
        self.call(relay, "requestCrawl", Some(json!({ "hostname": self.hostname }).to_string()))
    }

    pub(super) fn repo_status(&self, relay: &Relay, did: &str) -> Result<Lookup, RelayError> {
        // A did:web with a port contains a percent sign.
        let method = format!("getRepoStatus?did={}", did.replace('%', "%25"));
        let (status, body) = self.call(relay, &method, None)?;
        Ok(match (status, body["active"].as_bool()) {
            (200, Some(true)) => match body["rev"].as_str().filter(|rev| !rev.is_empty()).map(str::parse).transpose() {
                Ok(rev) => Lookup::Active(rev),
                Err(_) => Lookup::Failed("its revision is not valid".to_owned()),
            },
            (200, Some(false)) => Lookup::Inactive(text(&body["status"])),
            _ if body["error"] == "RepoNotFound" => Lookup::NotFound,
            _ if is_transient(status) => return Err(RelayError::Status(status)),
            _ => Lookup::Failed(format!("status {status} is not a repository's status")),
        })
    }

    fn call(&self, relay: &Relay, method: &str, body: Option<String>) -> Result<(u16, Value), RelayError> {
        rehearsal::check()?;
        let (verb, url) = (
            if body.is_some() { Verb::Post } else { Verb::Get },
            format!("{}/xrpc/com.atproto.sync.{method}", relay.url),
        );
        let response =
            self.client.as_ref().map_err(Arc::clone)?.manage(verb, &url, None, body.as_deref().map(str::as_bytes))?;
        if (200..300).contains(&response.status) && is_web_page(&response.body) {
            return Err(RelayError::WebPage);
        }
        Ok((response.status, serde_json::from_slice(&response.body).unwrap_or_default()))
    }

    pub(super) fn host_status(&self, relay: &Relay) -> HostStatus {
        let method = format!("getHostStatus?hostname={}", self.hostname.replace(':', "%3A"));
        let response = match self.call(relay, &method, None) {
            // A relay that lacks the method may serve its home page instead.
            Err(RelayError::WebPage) => Ok((404, Value::Null)),
            response => response,
        };
        let is_unknown = response.as_ref().is_ok_and(|(_, body)| body["error"] == "HostNotFound");
        let has_read_nothing = response.as_ref().is_ok_and(|(_, body)| body["seq"].as_i64().is_some_and(|seq| seq < 0));
        let report = response.and_then(|(status, body)| match status {
            200 => Ok(Report {
                status: text(&body["status"]),
                seq: body["seq"].as_u64(),
                accounts: body["accountCount"].as_u64(),
            }),
            _ if is_transient(status) => Err(RelayError::Status(status)),
            _ => Ok(Report::default()),
        });
        let mut normalized = report.as_ref().cloned().unwrap_or_default();
        if has_read_nothing {
            normalized.seq = Some(0);
        }
        HostStatus { report, normalized, is_unknown }
    }
}
