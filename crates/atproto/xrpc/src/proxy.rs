//! Forwards XRPC requests to other services, with a service token instead of the session token.
//!
//! Source: atproto XRPC specification, "Service Proxying".

use crate::app_texts::WRONG_METHOD;
use crate::appeal;
use crate::auth::Scope;
use crate::call::Call;
use crate::context::Context;
use crate::error::{Error, Name, Result};
use crate::identity;
use crate::jose::SERVICE_SECONDS_MAX;
use crate::quota::Reservation;
use crate::read_after_write::Merge;
use crate::scope::RequiredScope;
use crate::server::{is_audience, may_call, service_token};
use crate::services::{AppView, Services};
use axum::body::{Body, HttpBody as _};
use axum::http::{HeaderMap, HeaderValue, Method, Request, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use highwater_http::outbound::{Outbound, OutboundError};
use highwater_repo::syntax::{is_at_uri, is_did, is_nsid};
use http_body_util::BodyExt as _;
use serde_json::Value;
use std::sync::Arc;

const HEADER: &str = "atproto-proxy";
const HEADER_BYTES_MAX: usize = 512;
const APPVIEW: &str = "bsky_appview";
const REPORT_PATH: &str = "/xrpc/com.atproto.moderation.createReport";
const NOTIFICATIONS: &str = "bsky_notif";

/// Push notification methods, which name their service in the body. The `atproto-proxy` header is ignored for them.
const PUSH_METHODS: [&str; 2] = ["app.bsky.notification.registerPush", "app.bsky.notification.unregisterPush"];

/// The request headers to forward, besides `x-atproto-*`. All others are dropped, including cookies and the client's
/// address.
const REQUEST_HEADERS: [&str; 6] = [
    "accept-encoding",
    "accept-language",
    "atproto-accept-labelers",
    "content-encoding",
    "content-type",
    "x-bsky-topics",
];
const RESPONSE_HEADERS: [&str; 6] = [
    "atproto-content-labelers",
    "atproto-repo-rev",
    "content-encoding",
    "content-language",
    "content-type",
    "retry-after",
];

struct Target<'a> {
    client: &'a Outbound,
    url: String,
    did: String,
}

impl<'a> Target<'a> {
    fn appview(services: &'a Services) -> Result<Self> {
        let absent = || {
            Error::new(Name::MethodNotImplemented, "this method needs an AppView: set pds.appview_url on the server")
        };
        let AppView { url, did } = services.appview.clone().ok_or_else(absent)?;
        Ok(Self { client: &services.configured, url, did })
    }

    /// The service with this DID and ID, or the configured AppView if there is none.
    async fn resolve(context: &'a Context, service: Option<(&str, &str)>) -> Result<Self> {
        let services = &context.services;
        let Some((did, id)) = service else { return Self::appview(services) };
        let name = format!("{did}#{id}");
        let url = context.identities.get(&name, context.clock.monotonic(), identity::endpoint(services, did, id)).await;
        let url = url.map_err(|why| Error::invalid(format!("cannot resolve {name}: {why}")))?;
        Ok(Self { client: &services.outbound, url, did: did.to_owned() })
    }
}

fn is_appview(services: &Services, did: &str) -> bool {
    services.appview.as_ref().is_some_and(|own| own.did == did)
}

/// The DID and service ID of the `atproto-proxy` header, or of the default service for a report.
fn requested(call: &Call) -> Result<Option<(&str, &str)>> {
    let Some(value) = call.head.headers.get(HEADER) else {
        let default = call.context.services.report_service.as_deref().filter(|_| call.head.uri.path() == REPORT_PATH);
        return Ok(default.and_then(|service| service.split_once('#')));
    };
    let valid = value.to_str().ok().filter(|text| text.len() <= HEADER_BYTES_MAX && is_audience(text));
    let parts = valid.and_then(|text| text.split_once('#'));
    parts.map(Some).ok_or_else(|| Error::invalid("the atproto-proxy header must have the form <did>#<service>"))
}

/// The service that a request is for, as OAuth scopes name it.
pub(crate) fn audience(call: &Call) -> Result<String> {
    let appview = call.context.services.appview.as_ref().map(|appview| (appview.did.as_str(), APPVIEW));
    Ok(requested(call)?.or(appview).map_or_else(|| "*".to_owned(), |(did, id)| format!("{did}#{id}")))
}

/// As [`requested`], but `None` for the configured AppView.
fn other_service(call: &Call) -> Result<Option<(&str, &str)>> {
    Ok(requested(call)?.filter(|(did, id)| *id != APPVIEW || !is_appview(&call.context.services, did)))
}

/// Whether the request or the settings name a service to forward it to.
pub(crate) fn has_target(call: &Call) -> bool {
    call.head.headers.contains_key(HEADER) || call.context.services.appview.is_some()
}

/// Whether a request goes to another service. `local` says that this server implements the method.
pub(crate) fn handles(call: &Call, nsid: &str, local: bool) -> Result<bool> {
    let appview = call.context.services.appview.as_ref();
    let named = call.head.headers.contains_key(HEADER);
    // An AppView serves other namespaces too, such as labels. It never serves those of a PDS or a moderation service.
    let is_for_appview = || {
        appview.is_some()
            && call.head.headers.contains_key(header::AUTHORIZATION)
            && !nsid.starts_with("tools.ozone.")
            && call.head.uri.path() != REPORT_PATH
            && may_call(Scope::Full, Some(nsid)).is_ok()
    };
    Ok(match nsid {
        // Apps send the header with every request, but their AppView stores no preferences.
        "app.bsky.actor.getPreferences" | "app.bsky.actor.putPreferences" => {
            requested(call)?.is_some_and(|(did, id)| id != APPVIEW || appview.is_some_and(|own| own.did != did))
        }
        _ if nsid.starts_with("app.bsky.") => is_nsid(nsid) && (has_target(call) || !local),
        _ => !local && is_nsid(nsid) && (named || requested(call)?.is_some() || is_for_appview()),
    })
}

/// Forwards a request on behalf of its account.
pub(crate) async fn forward(mut call: Call, nsid: &str) -> Result {
    if ![Method::GET, Method::HEAD, Method::POST].contains(&call.head.method) {
        let error = Error::new(Name::MethodNotAllowed, "XRPC methods use GET or POST");
        return Err(error.with(header::ALLOW, HeaderValue::from_static("GET, HEAD, POST, OPTIONS")));
    }
    let context = Arc::clone(&call.context);
    let is_push = PUSH_METHODS.contains(&nsid) && call.head.method == Method::POST;
    if !is_push && other_service(&call)?.is_none() {
        Target::appview(&context.services)?;
    }
    let scope = call.access_for(RequiredScope::Session)?.scope;
    if !is_push {
        call.require(RequiredScope::Rpc { method: nsid, audience: &audience(&call)? })?;
    }
    may_call(scope, Some(nsid))
        .map_err(|error| Error::new(Name::InvalidToken, format!("{WRONG_METHOD}: {}", error.message())))?;
    let permit = context.upstream.take(call.party(), 1)?;
    let (target, body) = if is_push {
        read_push_request(&context, &mut call, nsid).await?
    } else {
        let other = other_service(&call)?;
        let target = Target::resolve(&context, other).await?;
        (target, streamed_body(&mut call)?)
    };
    // The AppView passes this token on to the feed generator.
    let (audience, method) = match nsid {
        "app.bsky.feed.getFeed" => {
            call.require(RequiredScope::Rpc { method: "app.bsky.feed.getFeedSkeleton", audience: &audience(&call)? })?;
            (feed_generator(&target, call.query.required("feed")?).await?, "app.bsky.feed.getFeedSkeleton")
        }
        _ => (target.did.clone(), nsid),
    };
    // Checked again, because the account may have been locked during a lookup.
    let row = call.row(&call.access_for(RequiredScope::Session)?)?;
    if nsid != appeal::REPORT || !appeal::is_possible(&row) {
        // A deactivated account may still read, and export its chats.
        context.check_not_waiting(row.id)?;
        row.may_have_sessions()?;
    }
    let expires = context.clock.wall().0 / 1_000 + SERVICE_SECONDS_MAX;
    let token = service_token(&context, &row, &audience, Some(method), expires)?;
    let Some(merge) = Merge::new(&call, nsid, &row) else {
        return send(call, nsid, &target, body, Some(token), permit).await;
    };
    call.head.headers.remove(header::ACCEPT_ENCODING);
    merge.apply(&context, send(call, nsid, &target, body, Some(token), permit).await?).await
}

/// Forwards a public read to the requested service or the AppView, without a token.
pub(crate) async fn forward_anonymously(call: Call, nsid: &str) -> Result {
    let context = Arc::clone(&call.context);
    let permit = context.lookups.take(call.party(), 1)?;
    let other = other_service(&call)?;
    let target = Target::resolve(&context, other).await?;
    send(call, nsid, &target, Body::empty(), None, permit).await
}

/// The notification service that a device token is for, and the body to send it.
async fn read_push_request<'a>(context: &'a Context, call: &mut Call, method: &str) -> Result<(Target<'a>, Body)> {
    let input: Value = call.json().await?;
    let did = input["serviceDid"].as_str().filter(|did| is_did(did));
    let did = did.ok_or_else(|| Error::invalid("the field serviceDid must be a DID"))?;
    let other = (!is_appview(&context.services, did)).then_some((did, NOTIFICATIONS));
    require_push_scope(call, method, did, other.is_none())?;
    Ok((Target::resolve(context, other).await?, input.to_string().into()))
}

/// An OAuth client may name the AppView by either of its two services.
fn require_push_scope(call: &Call, method: &str, did: &str, is_appview: bool) -> Result<()> {
    let require = |id: &str| call.require(RequiredScope::Rpc { method, audience: &format!("{did}#{id}") });
    require(NOTIFICATIONS).or_else(|error| if is_appview { require(APPVIEW) } else { Err(error) })
}

fn streamed_body(call: &mut Call) -> Result<Body> {
    let limits = call.context.services.proxy;
    match call.head.method {
        Method::POST => Ok(Body::new(call.take_body(limits.response_bytes_max, limits.timeout)?)),
        _ => Ok(Body::empty()),
    }
}

async fn feed_generator(target: &Target<'_>, feed: &str) -> Result<String> {
    let path = feed.strip_prefix("at://").filter(|_| is_at_uri(feed));
    let path = path.ok_or_else(|| Error::invalid("the parameter feed is not an AT URI"))?;
    let pairs = ["repo", "collection", "rkey"].into_iter().zip(path.split('/'));
    let query = form_urlencoded::Serializer::new(String::new()).extend_pairs(pairs).finish();
    let record =
        identity::get_json(target.client, &format!("{}/xrpc/com.atproto.repo.getRecord?{query}", target.url)).await;
    let did = record.and_then(|record| identity::did(record["value"]["did"].as_str()));
    did.map_err(|why| Error::new(Name::UnknownFeed, format!("cannot find the feed's generator: {why}")))
}

fn filter_headers(headers: &HeaderMap, keep: impl Fn(&str) -> bool) -> HeaderMap {
    headers.iter().filter(|(name, _)| keep(name.as_str())).map(|(name, value)| (name.clone(), value.clone())).collect()
}

/// Whether the media type is `application/json` or ends in `+json`.
fn is_json(headers: &HeaderMap) -> bool {
    let content_type = headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let media_type = content_type.split(';').next().unwrap_or_default().trim().to_ascii_lowercase();
    media_type == "application/json" || media_type.ends_with("+json")
}

/// The name of an error for which the other service sent only a status.
fn name_of(status: StatusCode) -> Name {
    match status.as_u16() {
        401 => Name::AuthenticationRequired,
        403 => Name::Forbidden,
        404 => Name::NotFound,
        413 => Name::PayloadTooLarge,
        415 => Name::UnsupportedMediaType,
        429 => Name::RateLimitExceeded,
        _ if status.is_client_error() => Name::InvalidRequest,
        501 => Name::MethodNotImplemented,
        504 => Name::UpstreamTimeout,
        _ => Name::UpstreamFailure,
    }
}

async fn send(
    call: Call,
    nsid: &str,
    target: &Target<'_>,
    body: Body,
    token: Option<String>,
    permit: Reservation,
) -> Result {
    let limits = call.context.services.proxy;
    let query = call.head.uri.query().map(|query| format!("?{query}")).unwrap_or_default();
    let mut request = Request::builder().method(&call.head.method).uri(format!("{}/xrpc/{nsid}{query}", target.url));
    if let Some(token) = token {
        request = request.header(header::AUTHORIZATION, format!("Bearer {token}"));
    }
    // The HTTP client omits the length of an empty body, and some load balancers then respond with 411.
    if call.head.method == Method::POST && body.size_hint().exact() == Some(0) {
        request = request.header(header::CONTENT_LENGTH, 0);
    }
    let mut request = request.body(body).map_err(|error| Error::invalid(error.to_string()))?;
    let forwarded = |name: &str| REQUEST_HEADERS.contains(&name) || name.starts_with("x-atproto-");
    request.headers_mut().extend(filter_headers(&call.head.headers, forwarded));
    let failed = |name, why: String| Error::new(name, format!("cannot proxy to {}: {why}", target.did));
    let (head, body) = match target.client.send(request, limits).await {
        Ok(response) => response.into_parts(),
        Err(error @ OutboundError::Timeout) => return Err(failed(Name::UpstreamTimeout, error.to_string())),
        Err(error) => return Err(failed(Name::UpstreamFailure, error.to_string())),
    };
    let status = match head.status.as_u16() {
        // Our own 500 means that a write may have been applied here.
        500 => StatusCode::BAD_GATEWAY,
        200..300 | 400.. => head.status,
        _ => return Err(failed(Name::UpstreamFailure, format!("status {}", head.status))),
    };
    if !status.is_success() && !is_json(&head.headers) {
        // The status stays, because clients decide by it whether to retry.
        let mut response = failed(name_of(status), format!("status {}", head.status)).into_response();
        *response.status_mut() = status;
        let describes_no_body = |name: &str| RESPONSE_HEADERS.contains(&name) && !name.starts_with("content-");
        response.headers_mut().extend(filter_headers(&head.headers, describes_no_body));
        return Ok(response);
    }
    let mut response = Response::new(Body::new(body.map_err(move |error| {
        let _held_until_the_body_ends = &permit;
        error
    })));
    *response.status_mut() = status;
    *response.headers_mut() = filter_headers(&head.headers, |name| RESPONSE_HEADERS.contains(&name));
    // Another server's HTML must not run with this origin.
    response
        .headers_mut()
        .insert(header::CONTENT_SECURITY_POLICY, HeaderValue::from_static("default-src 'none'; sandbox"));
    Ok(response)
}
