//! Fetches the keys and repositories that the follower needs.

use anyhow::{Context as _, Result};
use bytes::Bytes;
use highwater_client::{Client, Options, TokenSource};
use highwater_consumer::follower::Source;
use highwater_repo::key::PublicKey;
use highwater_repo::syntax::Did;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// The size limit of a fetched repository.
const REPO_BYTES_MAX: u64 = 1 << 30;

/// The size limit of a DID document.
const DOCUMENT_BYTES_MAX: u64 = 1 << 20;

/// How long a failed fetch is not retried, so that a busy account with an unreachable document does not stall the
/// stream at every event.
const FETCH_RETRY_DELAY: Duration = Duration::from_secs(30);

/// An HTTP client for the followed server.
pub struct Server {
    client: Client,
    url: String,
    /// The time of each failed fetch.
    failed_at: BTreeMap<String, Instant>,
    /// Accounts with a failed fetch since the last call to [`Self::missed`].
    missed: BTreeSet<Did>,
}

impl Server {
    /// `url` has no trailing slash.
    ///
    /// # Errors
    /// The HTTP client cannot be created.
    pub fn new(url: &str) -> Result<Self> {
        let options = Options { token: TokenSource::none(), ..Options::from_environment() };
        let client = Client::new(options).context("cannot set up the HTTP client")?;
        Ok(Self { client, url: url.to_owned(), failed_at: BTreeMap::new(), missed: BTreeSet::new() })
    }

    /// Takes the accounts with a failed fetch since the last call.
    pub fn missed(&mut self) -> BTreeSet<Did> {
        std::mem::take(&mut self.missed)
    }

    /// Allows failed fetches to be retried immediately.
    pub fn forget(&mut self) {
        self.failed_at.clear();
    }

    /// Runs a fetch for an account, unless it failed recently.
    fn of<T>(&mut self, did: &Did, what: &str, get: impl FnOnce(&Self) -> Option<T>) -> Option<T> {
        let name = format!("{what} {}", did.as_str());
        let waits = self.failed_at.get(&name).is_some_and(|at| at.elapsed() < FETCH_RETRY_DELAY);
        let got = if waits { None } else { get(self) };
        match got {
            Some(_) => drop(self.failed_at.remove(&name)),
            None => {
                self.missed.insert(did.clone());
                if !waits {
                    self.failed_at.insert(name, Instant::now());
                }
            }
        }
        got
    }

    /// Fetches a DID document. Names under localhost are not in DNS, so they go to the followed server.
    fn document(&self, did: &Did) -> Option<Bytes> {
        let name = did.as_str();
        let (url, host) = match name.strip_prefix("did:web:").map(|host| host.replace("%3A", ":")) {
            Some(host) if is_localhost(&host) => (self.url.clone(), Some(host)),
            Some(host) => (format!("https://{host}"), None),
            None => return self.fetch(&format!("https://plc.directory/{name}"), None, DOCUMENT_BYTES_MAX),
        };
        self.fetch(&format!("{url}/.well-known/did.json"), host, DOCUMENT_BYTES_MAX)
    }

    fn fetch(&self, url: &str, host: Option<String>, bytes_max: u64) -> Option<Bytes> {
        let headers: Vec<_> = host.map(|host| ("host", host)).into_iter().collect();
        match self.client.fetch(url, headers, bytes_max) {
            Ok(answer) if answer.status == 200 => Some(answer.body),
            Ok(answer) => {
                eprintln!("highwater: {url} returned {}", answer.status);
                None
            }
            Err(why) => {
                eprintln!("highwater: {url}: {why}");
                None
            }
        }
    }
}

fn is_localhost(host: &str) -> bool {
    let name = host.split(':').next().unwrap_or(host);
    name == "localhost" || name.ends_with(".localhost")
}

impl Source for Server {
    fn key(&mut self, did: &Did) -> Option<PublicKey> {
        self.of(did, "key", |server| {
            let document: Value = serde_json::from_slice(&server.document(did)?).ok()?;
            let methods = document["verificationMethod"].as_array()?;
            let method =
                methods.iter().find(|method| method["id"].as_str().is_some_and(|id| id.ends_with("#atproto")))?;
            PublicKey::parse(method["publicKeyMultibase"].as_str()?).ok()
        })
    }

    fn repo(&mut self, did: &Did) -> Option<Bytes> {
        let did_escaped = crate::manage::segment(did.as_str());
        let url = format!("{}/xrpc/com.atproto.sync.getRepo?did={did_escaped}", self.url);
        self.of(did, "repository", |server| server.fetch(&url, None, REPO_BYTES_MAX))
    }
}
