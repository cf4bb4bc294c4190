//! Builds and signs `did:plc` operations, and is the client of the PLC directory that stores them.
//!
//! Each operation replaces a DID's document, and must be signed by a *rotation key* that the previous one lists.
//!
//! Source: did:plc specification, version 0.1.

use crate::error::{Error, Name, Result};
use crate::services::Services;
use axum::body::Body;
use axum::http::{Request, StatusCode, header};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use highwater_base::Lock as _;
use highwater_http::outbound::Limits;
use highwater_repo::cid::CID_BYTES;
use highwater_repo::data::{self, Bounded};
use highwater_repo::key::SigningKey;
use highwater_repo::syntax::{Did, Handle};
use highwater_repo::{Cid, Codec};
use serde::de::DeserializeSeed as _;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

const LIMITS: Limits = Limits { timeout: Duration::from_secs(10), response_bytes_max: 64 << 10 };
/// A log of several thousand operations.
const LOG_LIMITS: Limits = Limits { response_bytes_max: 4 << 20, ..LIMITS };
/// The longest pause after a 429 response, whatever its `Retry-After` says.
const RETRY_SECONDS_MAX: u64 = 300;

const DID_DIGITS: usize = 24;
const SIGNING_KEY: &str = "atproto";
const PDS: &str = "atproto_pds";
const PDS_TYPE: &str = "AtprotoPersonalDataServer";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Service {
    r#type: String,
    endpoint: String,
}

/// What an operation says about its DID. The setters keep entries that belong to other services.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Document {
    /// The keys that may sign the next operation, highest priority first.
    pub rotation_keys: Vec<String>,
    pub verification_methods: BTreeMap<String, String>,
    pub also_known_as: Vec<String>,
    pub services: BTreeMap<String, Service>,
}

/// A DID's latest operation.
#[derive(Debug, Clone)]
pub(crate) struct Current {
    /// Empty after a tombstone.
    pub document: Document,
    pub cid: Cid,
}

impl Document {
    /// The document of an account on this server. `key` is a multibase public key.
    pub fn hosted(services: &Services, url: &str, handle: &Handle, key: &str) -> Self {
        let own_key = services.rotation_keys.first().map(|key| key.public().did_key());
        let rotation_keys = services.recovery_key.iter().cloned().chain(own_key).collect();
        let mut document = Self { rotation_keys, ..Self::default() };
        document.set_handle(handle);
        document.set_key(key);
        document.set_endpoint(url);
        document
    }

    /// Reads an operation of any type.
    pub fn of(operation: &Value) -> Option<Self> {
        match operation["type"].as_str()? {
            "plc_operation" => Self::deserialize(operation).ok(),
            "plc_tombstone" => Some(Self::default()),
            "create" => {
                let text = |name: &str| operation[name].as_str().map(str::to_owned);
                let (handle, service) = (text("handle")?, text("service")?);
                let endpoint = if service.contains("://") { service } else { format!("https://{service}") };
                Some(Self {
                    rotation_keys: vec![text("recoveryKey")?, text("signingKey")?],
                    verification_methods: [(SIGNING_KEY.into(), text("signingKey")?)].into(),
                    also_known_as: vec![format!("at://{}", handle.trim_start_matches("at://"))],
                    services: [(PDS.into(), Service { r#type: PDS_TYPE.into(), endpoint })].into(),
                })
            }
            _ => None,
        }
    }

    pub fn handle(&self) -> Option<Handle> {
        self.also_known_as.iter().find_map(|name| name.strip_prefix("at://"))?.to_ascii_lowercase().parse().ok()
    }

    pub fn set_handle(&mut self, handle: &Handle) {
        let name = format!("at://{handle}");
        match self.also_known_as.iter_mut().find(|name| name.starts_with("at://")) {
            Some(old) => *old = name,
            None => self.also_known_as.insert(0, name),
        }
    }

    /// The signing key, in multibase.
    pub fn key(&self) -> Option<&str> {
        self.verification_methods.get(SIGNING_KEY)?.strip_prefix("did:key:")
    }

    pub fn set_key(&mut self, key: &str) {
        self.verification_methods.insert(SIGNING_KEY.into(), format!("did:key:{key}"));
    }

    pub fn set_endpoint(&mut self, url: &str) {
        self.services.insert(PDS.into(), Service { r#type: PDS_TYPE.into(), endpoint: url.into() });
    }

    pub fn is_hosted_at(&self, url: &str) -> bool {
        let pds = self.services.get(PDS);
        pds.is_some_and(|pds| pds.r#type == PDS_TYPE && pds.endpoint.trim_end_matches('/') == url)
    }

    pub fn endpoint(&self) -> Option<&str> {
        Some(self.services.get(PDS)?.endpoint.trim_end_matches('/'))
    }

    /// The server's rotation key that this document lists.
    /// # Errors
    /// It lists none, or the operator has not enabled `did:plc`.
    pub fn signer<'a>(&self, services: &'a Services) -> Result<&'a SigningKey> {
        rotation_key(services)?;
        let listed = services.rotation_keys.iter().find(|key| self.rotation_keys.contains(&key.public().did_key()));
        listed.ok_or_else(|| Error::invalid("the DID document does not list this server's rotation key"))
    }

    /// Replaces the server's retired rotation keys by its current one.
    pub fn renew_rotation_key(&mut self, services: &Services) {
        let own: Vec<String> = services.rotation_keys.iter().map(|key| key.public().did_key()).collect();
        let mut keys = Vec::new();
        for key in &self.rotation_keys {
            let key = if own.contains(key) { &own[0] } else { key };
            if !keys.contains(key) {
                keys.push(key.clone());
            }
        }
        self.rotation_keys = keys;
    }

    /// Signs an operation that sets this document.
    pub fn sign(&self, previous: Option<Cid>, key: &SigningKey) -> Result<Value> {
        let mut operation = json!(self);
        operation["type"] = "plc_operation".into();
        operation["prev"] = json!(previous.map(|cid| cid.to_string()));
        operation["sig"] = URL_SAFE_NO_PAD.encode(key.sign(&encode(&operation)?)).into();
        Ok(operation)
    }
}

/// The server's current rotation key.
/// # Errors
/// The operator has not enabled `did:plc`.
pub(crate) fn rotation_key(services: &Services) -> Result<&SigningKey> {
    let disabled = "this server does not publish to a PLC directory; the operator must set pds.plc_rotation_key_file";
    services.rotation_keys.first().ok_or_else(|| Error::invalid(disabled))
}

/// Checks that an operation leaves its account usable on this server. `key` is a multibase public key.
pub(crate) fn check_hosted(
    services: &Services,
    operation: &Value,
    url: &str,
    handle: &Handle,
    key: &str,
) -> Result<()> {
    let document = Document::of(operation).ok_or_else(|| Error::invalid("invalid PLC operation"))?;
    document.signer(services)?;
    for (is_present, what) in [
        (document.is_hosted_at(url), "endpoint"),
        (document.key() == Some(key), "signing key"),
        (document.handle().as_ref() == Some(handle), "handle"),
    ] {
        if !is_present {
            return Err(Error::invalid(format!(
                "the operation must have the {what} that the account has on this server"
            )));
        }
    }
    Ok(())
}

fn encode(operation: &Value) -> Result<Vec<u8>> {
    let value = Bounded { bytes_max: LIMITS.response_bytes_max as usize }.deserialize(operation);
    let value = value.ok().and_then(std::result::Result::ok).ok_or_else(|| Error::invalid("invalid PLC operation"))?;
    Ok(data::encode(&value))
}

fn cid(operation: &Value) -> Result<Cid> {
    Ok(Cid::of(Codec::DagCbor, &encode(operation)?))
}

/// The DID that a signed first operation creates.
pub(crate) fn did_of(genesis: &Value) -> Result<Did> {
    let digest = &cid(genesis)?.to_bytes()[CID_BYTES - 32..];
    let digits = data_encoding::BASE32_NOPAD.encode(digest).to_ascii_lowercase();
    format!("did:plc:{}", &digits[..DID_DIGITS]).parse().map_err(|_| Error::invalid("invalid PLC operation"))
}

pub(crate) fn is_plc(did: &str) -> bool {
    let is_digit = |byte| matches!(byte, b'a'..=b'z' | b'2'..=b'7');
    did.strip_prefix("did:plc:").is_some_and(|id| id.len() == DID_DIGITS && id.bytes().all(is_digit))
}

fn unreachable(why: impl std::fmt::Display) -> Error {
    Error::new(Name::UpstreamFailure, format!("the request to the PLC directory failed: {why}"))
}

async fn send(services: &Services, path: &str, operation: Option<&Value>) -> Result<(StatusCode, Bytes)> {
    if let Some(directory) = &services.simulated_directory {
        let (status, body) = directory.exchange(path, operation).ok_or_else(|| unreachable("no response"))?;
        return Ok((status, body.to_string().into()));
    }
    let retry_at = || services.plc_retry_at.locked();
    if retry_at().is_some_and(|at| Instant::now() < at) {
        return Err(unreachable(format!("status {}", StatusCode::TOO_MANY_REQUESTS)));
    }
    let limits = if path.ends_with("/log") { LOG_LIMITS } else { LIMITS };
    let url = format!("{}/{path}", services.plc_url.as_ref().ok_or_else(|| unreachable("pds.plc_url is not set"))?);
    let request = match operation {
        Some(json) => Request::post(url).header(header::CONTENT_TYPE, "application/json").body(json.to_string().into()),
        None => Request::get(url).body(Body::empty()),
    };
    let response = services.configured.fetch(request.map_err(unreachable)?, limits).await.map_err(unreachable)?;
    // A rejected operation may have hit only the limit of its own DID.
    if response.status() == StatusCode::TOO_MANY_REQUESTS && operation.is_none() {
        let seconds = response.headers().get(header::RETRY_AFTER).and_then(|value| value.to_str().ok()?.parse().ok());
        *retry_at() = Some(Instant::now() + Duration::from_secs(seconds.unwrap_or(1).min(RETRY_SECONDS_MAX)));
    }
    Ok((response.status(), response.into_body()))
}

/// Fetches a DID's latest operation, without a cache. Returns `None` if the directory does not know the DID.
pub(crate) async fn find(services: &Services, did: &str) -> Result<Option<Current>> {
    if !is_plc(did) {
        return Err(Error::invalid(format!("{did} is not a did:plc")));
    }
    match send(services, &format!("{did}/log/last"), None).await? {
        (StatusCode::NOT_FOUND, _) => Ok(None),
        (StatusCode::OK, body) => {
            let operation = serde_json::from_slice(&body).map_err(unreachable)?;
            let document = Document::of(&operation).ok_or_else(|| unreachable("it sent an unknown operation"))?;
            Ok(Some(Current { document, cid: cid(&operation)? }))
        }
        (status, _) => Err(unreachable(format!("status {status}"))),
    }
}

/// As [`find`], for a DID that must exist.
pub(crate) async fn current(services: &Services, did: &str) -> Result<Current> {
    find(services, did).await?.ok_or_else(|| Error::invalid(format!("the PLC directory does not know {did}")))
}

/// Every document that a DID has had, oldest first.
pub(crate) async fn history(services: &Services, did: &str) -> Result<Vec<Document>> {
    let (status, body) = send(services, &format!("{did}/log"), None).await?;
    if status != StatusCode::OK {
        return Err(unreachable(format!("status {status}")));
    }
    let log: Vec<Value> = serde_json::from_slice(&body).map_err(unreachable)?;
    Ok(log.iter().filter_map(Document::of).collect())
}

/// The server that hosted a DID before the one at `url`.
pub(crate) async fn previous_host(services: &Services, did: &str, url: &str) -> Result<Option<String>> {
    let history = history(services, did).await?;
    // An earlier address of this server has the same signing key as the document after it.
    let is_arrival = |pair: &&[Document]| {
        !pair[0].is_hosted_at(url) && pair[0].endpoint() != pair[1].endpoint() && pair[0].key() != pair[1].key()
    };
    let arrival = history.windows(2).rfind(is_arrival);
    Ok(arrival.and_then(|pair| pair[0].endpoint().map(str::to_owned)))
}

/// Whether a DID has left the server that holds the signing key `key`, or was never there. It depends on no setting.
///
/// This server never changes the address and the signing key in one operation. A move does, or else it also brings
/// the new server's rotation key.
pub(crate) fn has_moved(history: &[Document], key: &str) -> bool {
    let Some(last_own) = history.iter().rposition(|document| document.key() == Some(key)) else { return true };
    let since = &history[last_own..];
    let is_move = |from: &Document, to: &Document| from.endpoint() != to.endpoint() && from.key() != to.key();
    let (own, latest) = (&since[0], &since[since.len() - 1]);
    since.windows(2).any(|pair| is_move(&pair[0], &pair[1]))
        || is_move(own, latest) && own.rotation_keys != latest.rotation_keys
}

/// Publishes an operation. Succeeds if it is the latest already, as after a lost response.
pub(crate) async fn submit(services: &Services, did: &str, operation: &Value) -> Result<()> {
    rotation_key(services)?;
    let error = match send(services, did, Some(operation)).await {
        Ok((status, _)) if status.is_success() => return Ok(()),
        Ok((StatusCode::BAD_REQUEST, body)) => {
            let reason: String = String::from_utf8_lossy(&body).chars().take(300).collect();
            Error::invalid(format!("the PLC directory rejected the operation: {reason}"))
        }
        Ok((status, _)) => unreachable(format!("status {status}")),
        Err(error) => error,
    };
    match find(services, did).await {
        Ok(Some(latest)) if latest.cid == cid(operation)? => Ok(()),
        _ => Err(error),
    }
}

/// Publishes a change of the current document, unless it changes nothing.
pub(crate) async fn amend(
    services: &Services,
    did: &str,
    current: &Current,
    change: impl FnOnce(&mut Document),
) -> Result<()> {
    let mut document = current.document.clone();
    change(&mut document);
    document.renew_rotation_key(services);
    if document == current.document {
        return Ok(());
    }
    submit(services, did, &document.sign(Some(current.cid), current.document.signer(services)?)?).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn move_differs_from_own_changes_of_key_and_address() {
        // Each word is a document: its address, signing key and rotation key.
        let document = |word: &str| {
            let mut document = Document { rotation_keys: vec![word[2..].into()], ..Document::default() };
            document.set_endpoint(&word[..1]);
            document.set_key(&word[1..2]);
            document
        };
        for (log, expected) in [
            ("a1x", false),
            ("a1x a2y", false),
            ("a1x a2x b2x", false),
            ("a1x b2y a1x", false),
            ("b2y", true),
            ("a1x b2x", true),
            ("a1x a2y b2y", true),
            // The same as a change of address that renews the rotation key, and then a key rotation.
            ("a1x b1y b2y", false),
        ] {
            assert_eq!(has_moved(&Vec::from_iter(log.split(' ').map(document)), "1"), expected, "{log}");
        }
    }

    #[test]
    fn legacy_create_is_read_as_a_document() {
        let create = json!({
            "type": "create", "signingKey": "did:key:zA", "recoveryKey": "did:key:zB",
            "handle": "old.example.com", "service": "pds.example.com", "prev": null, "sig": "",
        });
        let document = Document::of(&create).expect("a document");
        assert_eq!(document.rotation_keys, ["did:key:zB", "did:key:zA"]);
        assert_eq!((document.key(), document.handle()), (Some("zA"), "old.example.com".parse().ok()));
        assert!(document.is_hosted_at("https://pds.example.com"));
    }
}
