//! Authentication and authorization with API keys and their tokens.
//!
//! While no key exists, a loopback listener serves requests without one ("open mode", see `access`). Once one exists,
//! every request except the probes needs a key, which is looked up in a `View`: an immutable snapshot of all keys,
//! accounts and plans. Scope and path are checked before the node is contacted, so a rejection reveals nothing about
//! what exists. Repeated failures are slowed down.

mod head;
mod jwt;
mod live;
mod open_requests;
mod quota;
mod rates;
mod recent;
pub(crate) mod restricted;
mod throttle;
pub(crate) mod token;

pub(crate) use head::RequestHead;
pub(crate) use live::{ended, guarded, until};
pub(crate) use quota::{check as check_quota, check_storage};

use crate::core::paths::below_streams;
use crate::core::permits;
use crate::error::{Code, Error};
use crate::names;
use crate::service::Service;
use axum::body::Body;
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use axum::response::Response;
use highwater_api::usage::RateUsage;
use highwater_base::{Lock as _, Millis};
use highwater_control::{Credential, Denied, Key, KeyId, PlanLimits, Resource, Scope, View};
use highwater_node::api::usage::{RateLimiter, Spent};
use highwater_node::read_budget::ClientId;
use highwater_stream::tail::INTERNAL;
use open_requests::{OpenRequest, OpenRequests};
use rates::Rates;
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::Instant;
use throttle::Throttle;
use token::Grant;
use tokio::sync::watch;

/// The `WWW-Authenticate` challenge of a 401.
const CHALLENGE: &str = "Bearer realm=\"highwater\"";

/// The challenge when a key was presented (RFC 6750, section 3.1).
const CHALLENGE_INVALID: &str = "Bearer realm=\"highwater\", error=\"invalid_token\"";

/// Authenticates requests, and tracks rates and failures per client.
#[derive(Debug)]
pub(crate) struct Guard {
    view: watch::Receiver<Option<Arc<View>>>,
    throttle: Throttle,
    rates: Rates,
    open_requests: OpenRequests,
    /// Each account's recent count of subscriptions, and of the streams linked to them.
    subscription_usage: Mutex<BTreeMap<(String, Resource), u64>>,
}

/// A request's authorization.
#[derive(Debug, Clone)]
pub(crate) struct Authority {
    /// The control state it was checked against.
    pub view: Arc<View>,
    /// Whether `view` may be outdated: it is the last that this node saw before it lost contact with the majority.
    pub is_stale: bool,
    /// Its key; absent in open mode.
    key: Option<Arc<Key>>,
    /// The further limits of the token that stands for the key.
    grant: Option<Arc<Grant>>,
    /// The permission granted on a stream.
    permitted: Option<Permitted>,
    /// Counts against the account's open requests until the last clone is dropped, which a long response holds.
    open_request: Option<Arc<OpenRequest>>,
}

/// A granted permission, kept so that it can be checked again.
#[derive(Debug, Clone)]
struct Permitted {
    /// Any one of these scopes suffices.
    scopes: &'static [Scope],
    /// The stream's path.
    path: Arc<str>,
}

impl Guard {
    pub(crate) fn new(view: watch::Receiver<Option<Arc<View>>>) -> Self {
        Self {
            view,
            throttle: Throttle::default(),
            rates: Rates::default(),
            open_requests: OpenRequests::default(),
            subscription_usage: Mutex::default(),
        }
    }

    /// The current control state.
    /// # Errors
    /// `AUTHENTICATION_UNAVAILABLE` while it is unknown. The server then accepts no key and is not open either.
    pub(crate) fn view(&self) -> Result<Arc<View>, Error> {
        self.view.borrow().clone().ok_or_else(unavailable)
    }

    /// Authenticates a request. `open` allows requests without a key while no key exists.
    /// # Errors
    /// `INVALID_CREDENTIAL`, `CREDENTIAL_EXPIRED`, `ACCOUNT_REVOKED`.
    pub(crate) fn authenticate(view: Arc<View>, head: &Parts, at: Millis, open: bool) -> Result<Authority, Error> {
        if open && !view.is_keyed() {
            return Ok(Authority::new(view, None));
        }
        let mut presented = head.headers.get_all(header::AUTHORIZATION).iter();
        let Some(value) = presented.next() else {
            if let Some(token) = token::in_url(head) {
                return Authority::of_token(view, head, &token, at);
            }
            let message = "a valid API key is required: send Authorization: Bearer hw_…";
            return Err(Error::new(Code::InvalidCredential, message).with(header::WWW_AUTHENTICATE, CHALLENGE));
        };
        let text = if presented.next().is_some() { None } else { value.to_str().ok().and_then(bearer) };
        let text = text.unwrap_or_default();
        let Some(credential) = Credential::parse(text) else { return Authority::of_token(view, head, text, at) };
        view.authenticate(&credential, at).map(|key| Authority::new(view, Some(key))).map_err(denied)
    }

    /// The current authority of a key that started background work; `None` stands for open mode.
    pub(crate) fn resume(&self, key: Option<&str>, at: Millis) -> Result<Authority, Error> {
        let view = self.view()?;
        let key = key
            .map(|id| KeyId::parse(id).and_then(|id| view.key(id).cloned()).ok_or_else(|| denied(Denied::Invalid)))
            .transpose()?;
        let authority = Authority::new(view, key);
        authority.recheck(&authority.view, at).map(|()| authority)
    }

    /// Charges a request to its account's rate limits and open requests, and meters the body if the plan limits bytes.
    /// # Errors
    /// `RATE_LIMITED`, with the seconds until the next request is allowed.
    pub(crate) fn meter(&self, authority: &mut Authority, method: &Method, body: Body) -> Result<Body, (Error, Body)> {
        let Some(account) = authority.key.as_ref().and_then(|key| authority.view.account_of(key)) else {
            return Ok(body);
        };
        let Some(plan) = authority.view.plan_of(account) else { return Ok(body) };
        let limit = plan.limits.limit(Resource::OpenRequests).unwrap_or(Resource::UNLIMITED);
        let Some(open_request) = self.open_requests.open(&account.name, limit) else {
            let message = Resource::OpenRequests.limit_message(&account.name, limit);
            return Err((Error::new(Code::RateLimited, message).with(header::RETRY_AFTER, 1), body));
        };
        authority.open_request = Some(Arc::new(open_request));
        let writes = matches!(*method, Method::POST | Method::PUT);
        match self.rates.take(&account.name, &plan.limits, writes) {
            Ok(None) => Ok(body),
            Ok(Some(meter)) => Ok(meter.wrap(body)),
            Err(seconds) => {
                let message = format!("the account {} has exceeded its plan's rate limit", account.name);
                Err((Error::new(Code::RateLimited, message).with(header::RETRY_AFTER, seconds), body))
            }
        }
    }

    pub(crate) fn set_subscription_usage(&self, usage: BTreeMap<(String, Resource), u64>) {
        *self.subscription_usage.locked() = usage;
    }

    /// An account's use of a resource that the front end counts: open requests, subscriptions or their links.
    pub(crate) fn usage(&self, account: &str, resource: Resource) -> u64 {
        if resource == Resource::OpenRequests {
            return self.open_requests.count(account);
        }
        let usage = self.subscription_usage.locked();
        usage.get(&(account.to_owned(), resource)).copied().unwrap_or(0)
    }

    /// An account's use of the rates that its plan limits.
    pub(crate) fn rate_usage(&self, account: &str, limits: &PlanLimits) -> Vec<RateUsage> {
        self.rates.usage(account, limits, Instant::now())
    }

    /// Delays the response to a client that is rejected repeatedly.
    pub(crate) async fn delay_rejection(&self, client: u64) {
        self.throttle.delay_rejection(client).await;
    }
}

impl RateLimiter for Guard {
    fn take_spent(&self) -> Vec<(String, Spent)> {
        self.rates.take_spent()
    }

    fn charge(&self, account: &str, spent: Spent) {
        let Ok(view) = self.view() else { return };
        if let Some(plan) = view.account(account).and_then(|account| view.plan_of(account)) {
            self.rates.charge(account, &plan.limits, spent, Instant::now());
        }
    }
}

/// Whether a response is an authentication or authorization failure. A producer's fencing 403 is not.
pub(crate) fn is_auth_failure(response: &Response) -> bool {
    let refused = matches!(response.status(), StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN);
    refused && !response.headers().contains_key(names::PRODUCER_OUTCOME)
}

/// Hashes the client's address and credential, to recognise repeated failures.
pub(crate) fn throttle_key(credential: Option<&HeaderValue>, client: IpAddr) -> u64 {
    let mut hasher = DefaultHasher::new();
    (client, credential.map(HeaderValue::as_bytes)).hash(&mut hasher);
    hasher.finish()
}

/// The client charged for a response's memory: its key, or else its IPv4 address or IPv6 /64. A token counts as
/// both, so that one stalled browser does not use up the share of all others.
pub(crate) fn client_id(head: &RequestHead) -> ClientId {
    let authority = head.authority.as_ref();
    let key = authority.and_then(Authority::key_id);
    let has_token = authority.is_some_and(|authority| authority.grant.is_some());
    let address = (key.is_none() || has_token).then(|| permits::address_bucket(head.arrival.client));
    let mut hasher = DefaultHasher::new();
    (key.map(|key| key.to_string()), address).hash(&mut hasher);
    ClientId::numbered(hasher.finish())
}

impl Authority {
    /// The authority of a key that has been authenticated; `None` stands for open mode.
    pub(crate) fn new(view: Arc<View>, key: Option<Arc<Key>>) -> Self {
        Self { view, is_stale: false, key, grant: None, permitted: None, open_request: None }
    }

    /// Authenticates a token, and checks that it may be used for this kind of request.
    #[cold]
    fn of_token(view: Arc<View>, head: &Parts, token: &str, at: Millis) -> Result<Self, Error> {
        let is_from_url = !head.headers.contains_key(header::AUTHORIZATION);
        let Some((key, grant)) = token::verify(&view, token, at) else {
            let error = denied(Denied::Invalid);
            return Err(if is_from_url { error.with_message("access_token is not a valid token") } else { error });
        };
        let only_reads = grant.scopes.iter().eq([Scope::Read]);
        let authority = Self { grant: Some(Arc::new(Grant { is_from_url, ..grant })), ..Self::new(view, Some(key)) };
        authority.recheck(&authority.view, at)?;
        // Other services check only the key, and a subscription would outlive the token.
        if below_streams(head.uri.path()).is_none_or(|path| path.starts_with(INTERNAL)) {
            return Err(forbidden("a token gives access only to streams; use an API key".to_owned()));
        }
        if is_from_url && !only_reads {
            return Err(forbidden("a token with a scope other than read must be sent in Authorization".to_owned()));
        }
        Ok(authority)
    }

    /// Whether the credential is part of the request's URL.
    pub(crate) fn is_from_url(&self) -> bool {
        self.grant.as_ref().is_some_and(|grant| grant.is_from_url)
    }

    /// The authorization that the router attached to a request.
    pub(crate) fn of(head: &RequestHead) -> Result<&Self, Error> {
        head.authority
            .as_ref()
            .ok_or_else(|| Error::new(Code::Internal, "internal error: the request was not authorized"))
    }

    /// The control state that admitted the request, if that state was stale.
    fn stale_view(&self) -> Option<Arc<View>> {
        self.is_stale.then(|| Arc::clone(&self.view))
    }

    /// Whether the request was admitted without a key.
    pub(crate) fn is_open(&self) -> bool {
        self.key.is_none()
    }

    /// The ID of the request's key.
    pub(crate) fn key_id(&self) -> Option<KeyId> {
        self.key.as_ref().map(|key| key.id)
    }

    /// Checks the key's permission on the stream at `path`, which need not exist. The result remembers it for later
    /// checks.
    /// # Errors
    /// `FORBIDDEN`.
    pub(crate) fn permit(&self, scopes: &'static [Scope], path: &str) -> Result<Self, Error> {
        let mut permitted = self.clone();
        permitted.require(scopes, path)?;
        Ok(permitted)
    }

    /// Like [`Self::permit`], in place.
    pub(crate) fn require(&mut self, scopes: &'static [Scope], path: &str) -> Result<(), Error> {
        let Some(key) = &self.key else { return Ok(()) };
        check_permission(key, self.grant.as_deref(), &self.view, scopes, path)?;
        self.permitted = Some(Permitted { scopes, path: path.into() });
        Ok(())
    }

    /// A stream's path, or a placeholder if it is outside the key's account and prefixes.
    pub(crate) fn visible_path<'a>(&self, path: &'a str) -> &'a str {
        if self.permit(token::STREAM_SCOPES, path).is_ok() { path } else { restricted::RESTRICTED }
    }

    /// Checks that the key has a scope, regardless of path.
    /// # Errors
    /// `FORBIDDEN`.
    pub(crate) fn permit_anywhere(&self, scope: Scope) -> Result<(), Error> {
        match &self.key {
            Some(key) if !key.scopes.allow(scope) => {
                Err(forbidden(format!("the key {} does not have the scope {}", key.id, scope.name())))
            }
            _ => Ok(()),
        }
    }

    /// Checks that the earlier permission still holds.
    pub(crate) fn recheck(&self, view: &View, at: Millis) -> Result<(), Error> {
        match &self.key {
            None if view.is_keyed() => Err(denied(Denied::Invalid)),
            None => Ok(()),
            Some(key) => {
                view.recheck(key.id, at).map_err(denied)?;
                if self.grant.as_ref().is_some_and(|grant| grant.expires <= at) {
                    return Err(denied(Denied::Expired).with_message("the token has expired"));
                }
                match &self.permitted {
                    Some(Permitted { scopes, path }) => {
                        check_permission(key, self.grant.as_deref(), view, scopes, path)
                    }
                    None => Ok(()),
                }
            }
        }
    }
}

/// Checks that a key has one of the scopes on a path. Its account's buckets may change during a request.
fn check_permission(key: &Key, grant: Option<&Grant>, view: &View, scopes: &[Scope], path: &str) -> Result<(), Error> {
    if scopes
        .iter()
        .any(|scope| view.permits(key, *scope, path) && grant.is_none_or(|grant| grant.permits(*scope, path)))
    {
        return Ok(());
    }
    let names: Vec<&str> = scopes.iter().map(|scope| scope.name()).collect();
    let holder = if grant.is_some() { "the token".to_owned() } else { format!("the key {}", key.id) };
    Err(forbidden(format!("{holder} does not have the scope {} on this path", names.join(" or "))))
}

/// Checks authorization again after the body has been read. Otherwise the holder of a leaked key could keep requests
/// half sent and complete them after the revocation.
/// # Errors
/// The authorization error.
pub(crate) fn reauthorize<S: Service>(guard: &Guard, service: &S, head: &RequestHead) -> Result<(), Error> {
    let authority = Authority::of(head)?;
    let view = guard.view().or_else(|unavailable| authority.stale_view().ok_or(unavailable))?;
    authority.recheck(&view, service.wall())
}

/// The error while this node has no current keys.
pub(crate) fn unavailable() -> Error {
    let message = "cannot authenticate requests: the control group (keys and accounts) is unavailable";
    Error::new(Code::AuthenticationUnavailable, message)
}

/// The key or token in an `Authorization` header.
pub(crate) fn bearer(value: &str) -> Option<&str> {
    let (scheme, token) = value.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
}

fn denied(denied: Denied) -> Error {
    let message = denied.to_string();
    match denied {
        Denied::Invalid => {
            Error::new(Code::InvalidCredential, message).with(header::WWW_AUTHENTICATE, CHALLENGE_INVALID)
        }
        Denied::Expired => {
            Error::new(Code::CredentialExpired, message).with(header::WWW_AUTHENTICATE, CHALLENGE_INVALID)
        }
        Denied::AccountRevoked => Error::new(Code::AccountRevoked, message),
    }
}

fn forbidden(message: String) -> Error {
    Error::new(Code::Forbidden, message)
}

/// Whether a HEAD response may identify the server. Rejected clients must not learn which deployment this is.
pub(crate) fn may_identify_server(status: StatusCode) -> bool {
    !matches!(status.as_u16(), 401 | 402 | 403 | 429)
}

/// Keeps authenticated responses out of shared caches.
pub(crate) fn make_private(headers: &mut HeaderMap) {
    let kept = headers.get(header::CACHE_CONTROL).and_then(|value| value.to_str().ok());
    let Some(rest) = kept.and_then(|value| value.strip_prefix("public")) else { return };
    let private = format!("private{rest}");
    let varied = headers.get(header::VARY).and_then(|value| value.to_str().ok());
    let vary = varied.map_or_else(|| "authorization".to_owned(), |varied| format!("{varied}, authorization"));
    crate::core::headers::set(headers, header::CACHE_CONTROL, private);
    crate::core::headers::set(headers, header::VARY, vary);
}

#[cfg(test)]
mod tests;
