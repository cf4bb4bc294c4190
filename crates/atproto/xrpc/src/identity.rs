//! Resolves handles and DIDs of other servers.
//!
//! Source: atproto handle and DID specifications.

use crate::lookup_error::LookupError;
use crate::services::Services;
use axum::body::Body;
use axum::http::{Request, Response, Uri, header};
use bytes::Bytes;
use highwater_base::Lock as _;
use highwater_http::outbound::{Limits, Outbound, OutboundError};
use highwater_pds::names::is_resolvable;
use highwater_repo::syntax::is_did;
use lru::LruCache;
use serde_json::Value;
use std::collections::BTreeSet;
use std::num::NonZeroUsize;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::OnceCell;

const LOOKUP: Limits = Limits { timeout: Duration::from_secs(5), response_bytes_max: 64 << 10 };
const ENTRIES_MAX: NonZeroUsize = NonZeroUsize::new(4_096).expect("not zero");
const FOUND_MS: u64 = 10 * 60_000;
/// How long a failed lookup is cached. It is short, because the owner may be editing DNS records right now.
const FAILED_MS: u64 = 10_000;
const ENDPOINT_BYTES_MAX: usize = 512;
const REDIRECTS_MAX: usize = 3;

/// What a name resolved to, or why it did not.
pub(crate) type Resolved = Result<String, LookupError>;
/// When a lookup started, and its result.
type Entry = Arc<(u64, OnceCell<Resolved>)>;

/// Recent lookups. Concurrent requests for one name share a lookup.
pub(crate) struct Cache(Mutex<LruCache<String, Entry>>);

impl Cache {
    pub fn new() -> Self {
        Self(Mutex::new(LruCache::new(ENTRIES_MAX)))
    }

    pub async fn get(&self, name: &str, now_ms: u64, lookup: impl Future<Output = Resolved>) -> Resolved {
        let entry = {
            let fresh = || Arc::new((now_ms, OnceCell::new()));
            let mut entries = self.0.locked();
            let entry = entries.get_or_insert_mut(name.to_owned(), fresh);
            if now_ms >= entry.0 + if matches!(entry.1.get(), Some(Ok(_))) { FOUND_MS } else { FAILED_MS } {
                *entry = fresh();
            }
            Arc::clone(entry)
        };
        entry.1.get_or_init(|| lookup).await.clone()
    }

    /// Drops an entry that was looked up before `before_ms`, and returns whether it did.
    pub fn forget_older(&self, name: &str, before_ms: u64) -> bool {
        let mut entries = self.0.locked();
        entries.peek(name).is_some_and(|entry| entry.0 < before_ms) && entries.pop(name).is_some()
    }

    pub fn forget(&self, name: &str) {
        self.0.locked().pop(name);
    }
}

pub(crate) async fn fetch(client: &Outbound, url: &str) -> Result<Response<Bytes>, LookupError> {
    let request = Request::get(url).body(Body::empty()).map_err(Arc::new)?;
    client.fetch(request, LOOKUP).await.map_err(LookupError::Outbound)
}

fn successful_body(response: Response<Bytes>) -> Result<Bytes, LookupError> {
    if response.status().is_success() { Ok(response.into_body()) } else { Err(LookupError::Status(response.status())) }
}

/// Fetches a file over HTTPS. The client checks the address of every redirect as it does the first.
async fn get_following_redirects(client: &Outbound, mut url: String) -> Result<Bytes, LookupError> {
    for _ in 0..=REDIRECTS_MAX {
        let response = fetch(client, &url).await?;
        let location = response.headers().get(header::LOCATION).filter(|_| response.status().is_redirection());
        let Some(location) = location else { return successful_body(response) };
        let next = location.to_str().ok().and_then(|location| redirect_target(&url, location));
        url = next.ok_or(LookupError::InsecureRedirect)?;
    }
    Err(LookupError::Redirects(REDIRECTS_MAX))
}

/// The HTTPS URL that a `Location` header in the response for `url` names.
fn redirect_target(url: &str, location: &str) -> Option<String> {
    let base: Uri = url.parse().ok()?;
    let target = if location.starts_with("//") {
        format!("https:{location}")
    } else if location.starts_with('/') {
        format!("https://{}{location}", base.authority()?)
    } else if location.split('/').next()?.contains(':') {
        location.to_owned()
    } else {
        format!("https://{}{}/{location}", base.authority()?, base.path().rsplit_once('/')?.0)
    };
    (target.parse::<Uri>().ok()?.scheme_str() == Some("https")).then_some(target)
}

pub(crate) async fn get_json(client: &Outbound, url: &str) -> Result<Value, LookupError> {
    serde_json::from_slice(&successful_body(fetch(client, url).await?)?).map_err(|_| LookupError::NotJson)
}

pub(crate) fn did(text: Option<&str>) -> Resolved {
    text.filter(|text| is_did(text)).map(str::to_owned).ok_or(LookupError::NotDid)
}

/// The DID of a handle according to the AppView, or else to its domain.
pub(crate) async fn handle(services: &Services, handle: &str) -> Resolved {
    if let Some(appview) = &services.appview {
        let url = format!("{}/xrpc/com.atproto.identity.resolveHandle?handle={handle}", appview.url);
        if let Ok(did) = get_json(&services.configured, &url).await.and_then(|found| did(found["did"].as_str())) {
            return Ok(did);
        }
    }
    handle_at_domain(services, handle).await
}

/// The DID that a domain names in DNS, or else over HTTPS.
pub(crate) async fn handle_at_domain(services: &Services, handle: &str) -> Resolved {
    if !is_resolvable(handle) {
        return Err(LookupError::ReservedDomain);
    }
    let records = services.dns.txt(&format!("_atproto.{handle}")).await;
    let dids: BTreeSet<&str> = records.iter().flatten().filter_map(|text| text.trim().strip_prefix("did=")).collect();
    match dids.len() {
        0 => {}
        1 => return did(dids.first().copied()),
        _ => return Err(LookupError::SeveralDids),
    }
    let dns = records.map_or_else(|error| error.to_string(), |_| "no TXT record".to_owned());
    let file = get_following_redirects(&services.outbound, format!("https://{handle}/.well-known/atproto-did"));
    let file =
        tokio::time::timeout(LOOKUP.timeout, file).await.unwrap_or(Err(LookupError::Outbound(OutboundError::Timeout)));
    let found = file.and_then(|file| did(highwater_base::text::decode(file.into()).ok().as_deref().map(str::trim)));
    found.map_err(|https| LookupError::Handle { dns, https: Box::new(https) })
}

/// The URL of the service `#id` in a DID's document.
pub(crate) async fn endpoint(services: &Services, did: &str, id: &str) -> Resolved {
    service(&document(services, did).await?, did, id)
}

pub(crate) async fn document(services: &Services, did: &str) -> Result<Value, LookupError> {
    let (client, url) = if crate::plc::is_plc(did) {
        (&services.configured, format!("{}/{did}", services.plc_url.as_ref().ok_or(LookupError::NoDirectory)?))
    } else if let Some(port) = did.strip_prefix("did:web:localhost%3A").and_then(|port| port.parse::<u16>().ok()) {
        (&services.outbound, format!("http://localhost:{port}/.well-known/did.json"))
    } else if let Some(host) = did.strip_prefix("did:web:").filter(|host| is_resolvable(host)) {
        (&services.outbound, format!("https://{host}/.well-known/did.json"))
    } else {
        return Err(LookupError::UnsupportedDid);
    };
    let document = get_json(client, &url).await?;
    if document["id"] != did {
        return Err(LookupError::OtherDid);
    }
    Ok(document)
}

/// One of a DID's public keys, as a multibase Multikey.
pub(crate) async fn key(services: &Services, did: &str, id: &str) -> Resolved {
    // Older directories render keys in a legacy form. An operation always has a did:key.
    if crate::plc::is_plc(did) {
        let current = crate::plc::current(services, did)
            .await
            .map_err(|error| LookupError::Directory(error.message().to_owned()))?;
        let key = current.document.verification_methods.get(id).and_then(|key| key.strip_prefix("did:key:"));
        return key.map(str::to_owned).ok_or(LookupError::NoSigningKey);
    }
    let document = document(services, did).await?;
    let mut methods = document["verificationMethod"].as_array().into_iter().flatten();
    let method = methods.find(|method| method["id"].as_str().is_some_and(|name| name.ends_with(&format!("#{id}"))));
    method.and_then(|method| method["publicKeyMultibase"].as_str()).map(str::to_owned).ok_or(LookupError::NoSigningKey)
}

/// The origin of the service `#id` in a DID document.
pub(crate) fn service(document: &Value, did: &str, id: &str) -> Resolved {
    let mut listed = document["service"].as_array().into_iter().flatten();
    let service = listed.find(|service| service["id"] == format!("#{id}") || service["id"] == format!("{did}#{id}"));
    let url = service.ok_or(LookupError::NoService)?["serviceEndpoint"].as_str();
    let uri = url.filter(|url| url.len() <= ENDPOINT_BYTES_MAX).and_then(|url| url.parse::<Uri>().ok());
    // Only the origin counts, so a document cannot steer requests to another path.
    let origin = uri.and_then(|uri| Some(format!("{}://{}", uri.scheme()?, uri.authority()?)));
    origin.ok_or(LookupError::InvalidEndpoint)
}
