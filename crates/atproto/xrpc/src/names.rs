//! Serves DID documents, handle resolution and the server's self-description.
//!
//! The *zone* is the domain under which this server allocates handles and `did:web` names.

use crate::app_texts::UNRESOLVED_HANDLE;
use crate::call::Call;
use crate::context::{Context, server_did};
use crate::error::{Error, Name, Result};
use crate::identity::{self, Resolved};
use crate::lookup_error::LookupError;
use crate::options::Options;
use crate::pages;
use crate::plc::Document;
use crate::query::Query;
use crate::quota::Party;
use crate::response;
use crate::scope::RequiredScope;
use axum::extract::State;
use axum::http::request::Parts;
use axum::http::{HeaderValue, header};
use axum::response::{IntoResponse, Response};
use highwater_pds::Account;
use highwater_pds::names::Zone;
use highwater_repo::syntax::is_handle;
use serde_json::{Value as Json, json};
use std::sync::Arc;

/// The media type of DID documents. Plain JSON works with every client.
const DOCUMENT: HeaderValue = HeaderValue::from_static("application/json");

/// The request's host, from the HTTP/2 authority or the `Host` header.
fn host(head: &Parts) -> Option<&str> {
    let named = || head.headers.get(header::HOST).and_then(|host| host.to_str().ok());
    head.uri.authority().map(|authority| authority.as_str()).or_else(named)
}

/// An account's DID document.
#[must_use]
pub fn document(account: &Account, options: &Options) -> Json {
    let did = account.did.as_str();
    json!({
        "@context": ["https://www.w3.org/ns/did/v1", "https://w3id.org/security/multikey/v1"],
        "id": did,
        "alsoKnownAs": [format!("at://{}", account.handle)],
        "verificationMethod": [{
            "id": format!("{did}#atproto"),
            "type": "Multikey",
            "controller": did,
            "publicKeyMultibase": account.key.public,
        }],
        "service": [service(options)],
    })
}

fn service(options: &Options) -> Json {
    json!({
        "id": "#atproto_pds",
        "type": "AtprotoPersonalDataServer",
        "serviceEndpoint": options.public_url,
    })
}

/// `/.well-known/did.json`, for the account at the requested host or for the server itself. It is served in every
/// account status, because relays resolve the DID before accepting an event, and erased accounts' events are still
/// replayed.
pub async fn did_document(State(context): State<Arc<Context>>, head: Parts) -> Result {
    let requested_host = host(&head).unwrap_or_default();
    let zone = context.host.zone();
    let account = context.host.state(|state| zone.account_at(state, requested_host).cloned());
    let document = match account {
        Some(account) => document(&account, &context.options),
        None if is_zone(zone, requested_host) => {
            let did = server_did(zone);
            json!({ "@context": ["https://www.w3.org/ns/did/v1"], "id": did, "service": [service(&context.options)] })
        }
        None => return Err(Error::new(Name::NotFound, "no account on this server has this host name")),
    };
    let mut response = response::json(&document)?;
    response.headers_mut().insert(header::CONTENT_TYPE, DOCUMENT);
    Ok(response)
}

fn is_zone(zone: &Zone, requested_host: &str) -> bool {
    let requested_host = requested_host.to_ascii_lowercase();
    requested_host == zone.to_string()
        || requested_host.rsplit_once(':').map_or(requested_host.as_str(), |(host, _)| host) == zone.host()
}

/// `/.well-known/atproto-did`: the DID for the requested handle, unless the account is erased.
pub async fn handle_did(State(context): State<Arc<Context>>, head: Parts) -> Result {
    let handle = host(&head).and_then(|host| host.split(':').next()).map(str::to_ascii_lowercase);
    let did = handle.and_then(|handle| resolve(&context, handle.as_str()));
    did.map(pages::text).ok_or_else(|| Error::new(Name::NotFound, "no account on this server has this host name"))
}

/// `/tls-check?domain=`: whether a proxy with on-demand TLS, such as Caddy, should get a certificate for a name.
pub async fn tls_check(State(context): State<Arc<Context>>, head: Parts) -> Result {
    let domain = Query::parse(head.uri.query())?.required("domain")?.to_ascii_lowercase();
    let zone = context.host.zone();
    let is_served = domain == zone.host()
        || context.options.public_url.strip_prefix("https://") == Some(&domain)
        || zone.contains(&domain) && resolve(&context, &domain).is_some()
        || context.host.state(|state| zone.account_at(state, &domain).is_some());
    if !is_served {
        return Err(Error::new(Name::NotFound, "no account on this server has this host name"));
    }
    response::json(&json!({ "success": true }))
}

/// Resolves a local handle.
fn resolve(context: &Context, handle: &str) -> Option<String> {
    context.host.state(|state| {
        let account = state.by_handle(handle).filter(|account| !account.standing.erased)?;
        Some(account.did.to_string())
    })
}

/// `com.atproto.identity.resolveHandle`
pub async fn resolve_handle(call: Call) -> Result {
    let handle = call.query.required("handle")?.to_ascii_lowercase();
    if !is_handle(&handle) {
        return Err(Error::invalid("the parameter handle is not a valid handle"));
    }
    let host = &call.context.host;
    // A custom handle is verified at activation, and its owner may reuse it once the account is gone.
    let verified = |row: &Account| {
        let may_have_left = row.is_plc() && row.standing.deactivated;
        row.standing.activated && !row.standing.erased && !row.standing.decommissioned && !may_have_left
    };
    // The zone's own domain can also be the handle of an account on another server.
    let is_allocated_here = host.zone().contains(&handle) && handle != host.zone().host();
    let did = if is_allocated_here || host.state(|state| state.by_handle(&handle).is_some_and(verified)) {
        resolve(&call.context, &handle).ok_or(LookupError::NoAccount)
    } else {
        resolve_remote(&call.context, call.party(), &handle).await?
    };
    let did = did.map_err(|why| Error::new(Name::HandleNotFound, format!("{UNRESOLVED_HANDLE} {handle}: {why}")))?;
    response::json(&json!({ "did": did }))
}

/// Resolves a handle outside the zone, through the cache.
pub(crate) async fn resolve_remote(context: &Context, caller: Party, handle: &str) -> Result<Resolved> {
    let _permit = context.lookups.take(caller, 1)?;
    Ok(context.identities.get(handle, context.clock.monotonic(), identity::handle(&context.services, handle)).await)
}

/// `com.atproto.identity.getRecommendedDidCredentials`. A `did:web` has no rotation keys.
pub async fn recommended_did_credentials(call: Call) -> Result {
    let (row, context) = (call.row(&call.access_for(RequiredScope::Session)?)?, &call.context);
    let mut credentials =
        json!(Document::hosted(&context.services, &context.options.public_url, &row.handle, &row.key.public));
    if let Some(fields) = credentials.as_object_mut().filter(|_| !row.is_plc()) {
        fields.remove("rotationKeys");
    }
    response::json(&credentials)
}

/// `com.atproto.server.describeServer`. It needs no session, because relays call it before crawling.
pub async fn describe_server(call: Call) -> Result {
    let options = &call.context.options;
    let domains = Vec::from_iter(call.context.host.zone().offered_domains().iter().map(|domain| format!(".{domain}")));
    let mut body = json!({
        "did": server_did(call.context.host.zone()),
        "availableUserDomains": domains,
        "blobUploadLimit": options.blob_bytes_max,
        "inviteCodeRequired": call.context.services.invite_required,
        "phoneVerificationRequired": false,
        "links": call.context.services.links,
    });
    if let Some(email) = &options.contact {
        body["contact"] = json!({ "email": email });
    }
    response::json(&body)
}

/// `/`: a short description for browsers.
pub async fn root(State(context): State<Arc<Context>>) -> Response {
    let zone = context.host.zone();
    pages::text(format!(
        "This is {zone}, an AT Protocol Personal Data Server.\n\nThe API is under /xrpc/; start with \
         /xrpc/com.atproto.server.describeServer\nManage your account at /account\nProtocol documentation: https://atproto.com\n"
    ))
    .into_response()
}
