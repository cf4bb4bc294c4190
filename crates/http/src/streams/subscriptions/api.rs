//! The routes of the subscription API.
//!
//! A subscription follows a set of streams. When they have new data, it issues a *wake*: a notification that is sent to
//! a webhook or claimed by a worker. Each wake has a bearer token for acknowledging or releasing it.

use super::signing::{self, Grant, Holder};
use super::state::{Subscriptions, permit_configuring};
use super::wire::{self, ROOT, invalid};
use crate::auth::{self, Authority, RequestHead};
use crate::core::body;
use crate::core::headers::{set, single};
use crate::core::options::HttpOptions;
use crate::error::{Code, Error};
use crate::names;
use crate::streams::path;
use axum::Json;
use axum::body::Body;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use highwater_api::subscriptions::{SigningKeys, SubscriptionList};
use highwater_base::Offset;
use highwater_control::Scope;
use highwater_node::ReadRequest;
use highwater_node::api::json::is_json;
use highwater_stream::subscription::{Action, Command, Owner, Rejection, Reply, Subscription, Target};
use highwater_stream::tail::{Change, Position};
use highwater_stream::{ReadFrom, StreamRejection};
use serde::de::DeserializeOwned;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

const BODY_BYTES_MAX: u64 = 2 << 20;

/// How long a request waits for the streams' tails (end offsets). An unavailable Raft group must not stop work on the
/// others.
const OBSERVE_TIMEOUT: Duration = Duration::from_millis(500);

/// Whether a path needs no API key: the public keys, and the routes that take a wake's token instead.
pub(crate) fn is_public(path: &str) -> bool {
    path.starts_with(ROOT)
        && matches!(segments(path)[..], ["jwks.json"] | ["subscriptions", _, "callback" | "ack" | "release"])
}

fn segments(path: &str) -> Vec<&str> {
    path.strip_prefix(ROOT).unwrap_or_default().splitn(4, '/').collect()
}

/// Serves a request below `/v1/stream/__ds/`.
pub(crate) async fn serve(app: &Arc<Subscriptions>, head: &RequestHead, body: Body) -> Result<Response, Error> {
    app.log.catch_up(true).await?;
    let segments = segments(head.uri.path());
    let id = segments.get(1).and_then(|id| path::decode(id)).unwrap_or_default();
    let call = Call { app, head, id: &id };
    let mut response = match (head.method.as_str(), &segments[..]) {
        ("GET" | "HEAD", ["jwks.json"]) => return Ok(call.jwks()),
        ("POST", ["keys"]) => call.rotate().await,
        ("GET", ["subscriptions"]) => call.list(),
        ("PUT", ["subscriptions", _]) => call.put(call.read(body).await?).await,
        ("GET", ["subscriptions", _]) => call.get().await,
        ("DELETE", ["subscriptions", _]) => call.delete().await,
        ("POST", ["subscriptions", _, "streams"]) => call.link(call.read(body).await?).await,
        ("DELETE", ["subscriptions", _, "streams", path]) => call.unlink(path).await,
        ("POST", ["subscriptions", _, "claim"]) => call.claim(call.read(body).await?).await,
        ("POST", ["subscriptions", _, verb @ ("callback" | "ack" | "release")]) => {
            call.ack(body, *verb == "release").await
        }
        (_, ["jwks.json" | "subscriptions"]) => Err(Error::method_not_allowed("GET")),
        (_, ["subscriptions", _]) => Err(Error::method_not_allowed("GET, PUT, DELETE")),
        (_, ["subscriptions", _, "streams", _]) => Err(Error::method_not_allowed("DELETE")),
        (_, ["keys"] | ["subscriptions", _, "streams" | "claim" | "callback" | "ack" | "release"]) => {
            Err(Error::method_not_allowed("POST"))
        }
        _ => Err(Error::new(Code::InvalidStreamId, "paths below __ds are reserved")),
    }?;
    response.headers_mut().insert(header::CACHE_CONTROL, names::NO_STORE);
    Ok(response)
}

struct Call<'a> {
    app: &'a Arc<Subscriptions>,
    head: &'a RequestHead,
    id: &'a str,
}

impl Call<'_> {
    async fn read<T: DeserializeOwned>(&self, body: Body) -> Result<T, Error> {
        let context = &self.app.context;
        let options = HttpOptions {
            request_bytes_max: BODY_BYTES_MAX.min(context.options.request_bytes_max),
            ..(*context.options).clone()
        };
        let body = body::read(body, |bytes| Ok(context.service.admit(bytes)?), None, &options).await?;
        if !is_public(self.head.uri.path()) {
            auth::reauthorize(&context.guard, &context.service, self.head)?;
        }
        wire::parse(&body.bytes)
    }

    fn permit(&self, scopes: &'static [Scope], subscription: &Subscription) -> Result<(), Error> {
        let authority = Authority::of(self.head)?;
        subscription.roots().try_for_each(|root| authority.permit(scopes, root).map(drop))
    }

    /// Proposes an action if `check` accepts the subscription.
    async fn propose_checked(
        &self,
        action: Action,
        check: impl FnOnce(&Subscription) -> Result<(), Error>,
    ) -> Result<Reply, Error> {
        let nonce = self.app.with(self.id, |subscription| check(subscription).map(|()| subscription.nonce))?;
        self.app.log.propose(Command::To(self.id.to_owned(), nonce, action)).await
    }

    fn owner(&self) -> Result<Owner, Error> {
        let authority = Authority::of(self.head)?;
        let key = authority.key_id().and_then(|id| authority.view.key(id));
        let server = self.head.url("").ok_or_else(|| invalid("the request needs a Host header"))?;
        Ok(Owner { key: key.map(|key| key.id.to_string()), account: key.and_then(|key| key.account.clone()), server })
    }

    async fn observe(&self) -> Result<(), Error> {
        let slow = || Error::new(Code::GroupRestarting, "the ends of the linked streams are not known yet; try again");
        tokio::time::timeout(OBSERVE_TIMEOUT, self.app.observe_all()).await.map_err(|_| slow())?
    }

    fn seed(&self) -> [u8; 32] {
        std::array::from_fn(|_| self.app.context.service.draw() as u8)
    }

    fn jwks(&self) -> Response {
        let keys = Vec::from_iter(self.app.keys().iter().map(signing::jwk));
        let mut response = Json(json!(SigningKeys { keys: keys.clone() })).into_response();
        set(response.headers_mut(), header::CONTENT_TYPE, "application/jwk-set+json");
        set(
            response.headers_mut(),
            header::CACHE_CONTROL,
            if keys.is_empty() { "no-store" } else { "public, no-cache" },
        );
        response
    }

    async fn rotate(&self) -> Result<Response, Error> {
        Authority::of(self.head)?.permit_anywhere(Scope::Admin)?;
        self.app.log.propose(Command::Rotate(self.seed())).await?;
        Ok(self.jwks())
    }

    fn list(&self) -> Result<Response, Error> {
        let (key_id, server) = (self.app.keys().first().map(signing::key_id), self.owner()?.server);
        let authority = Authority::of(self.head)?;
        let replica = self.app.log.replica();
        let visible =
            replica.registry.subscriptions().iter().filter(|(_, found)| self.permit(&[Scope::Read], found).is_ok());
        let listed = Vec::from_iter(visible.map(|(id, found)| {
            wire::summary(id, found, self.app.problem(found), key_id.as_deref(), &server, authority)
        }));
        Ok(Json(json!(SubscriptionList { subscriptions: listed })).into_response())
    }

    fn show(&self, status: StatusCode) -> Result<Response, Error> {
        let (key_id, server) = (self.app.keys().first().map(signing::key_id), self.owner()?.server);
        let authority = Authority::of(self.head)?;
        let (mut body, cursors) = self.app.with(self.id, |found| {
            self.permit(&[Scope::Read], found)?;
            Ok((
                wire::summary(self.id, found, self.app.problem(found), key_id.as_deref(), &server, authority),
                Vec::from_iter(found.cursors()),
            ))
        })?;
        body.streams = Some(wire::cursors(cursors));
        Ok((status, Json(json!(body))).into_response())
    }

    async fn get(&self) -> Result<Response, Error> {
        self.app.with(self.id, |found| self.permit(&[Scope::Read], found))?;
        drop(self.observe().await);
        self.show(StatusCode::OK)
    }

    async fn put(&self, request: wire::Put) -> Result<Response, Error> {
        let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.:@".contains(&byte);
        if self.id.len() > 256 || !self.id.bytes().all(allowed) || matches!(self.id, "" | "." | "..") {
            return Err(invalid("a subscription ID must be 1 to 256 letters, digits or characters from -_.:@"));
        }
        let (app, settings, owner, authority) =
            (self.app, request.settings()?, self.owner()?, Authority::of(self.head)?);
        let roots =
            settings.pattern.iter().map(|pattern| pattern.root()).chain(settings.streams.iter().map(String::as_str));
        permit_configuring(authority, roots, &settings.target)?;
        if let Some(existing) = app.log.replica().registry.subscriptions().get(self.id) {
            permit_configuring(authority, existing.roots(), &settings.target).map_err(|_| Rejection::Exists)?;
        }
        self.check_target(&settings.target, &owner).await?;
        if app.keys().is_empty() {
            app.log.propose(Command::Initialize(self.seed())).await?;
        }
        app.update_limits(owner.account.as_deref()).await?;
        let streams = self.look_up(&settings.streams, &settings.target).await?;
        let created = app.log.propose(Command::Put(self.id.to_owned(), Box::new(settings), owner, streams)).await?
            == Reply::Created;
        app.changed.notify_one();
        // Appends wake the subscription only after this first scan of the stream tails.
        let unfinished =
            |error: Error| Error::new(Code::OutcomeUnknown, format!("repeat the request: {}", error.message()));
        app.observe_all().await.map_err(unfinished)?;
        if created && app.with(self.id, |found| Ok(found.overflowed))? {
            self.propose_checked(Action::Delete, |found| self.permit(&[Scope::Create], found)).await?;
            let message =
                "the pattern matches more streams than one subscription, the account or the server can still link";
            return Err(Error::new(Code::LimitReached, message));
        }
        self.show(if created { StatusCode::CREATED } else { StatusCode::OK })
    }

    async fn check_target(&self, target: &Target, owner: &Owner) -> Result<(), Error> {
        let rejected =
            |why: &dyn std::fmt::Display| Error::new(Code::WebhookUrlRejected, format!("webhook.url: {why}"));
        match target {
            Target::Webhook(url) => self
                .app
                .outbound(owner)
                .check(&url.parse().map_err(|why| rejected(&why))?)
                .await
                .map_err(|why| rejected(&why)),
            Target::WakeStream(path) => match self.app.context.service.head(path).await? {
                Ok(head) if is_json(&head.content_type) && !head.closed => Ok(()),
                _ => Err(invalid(format!(
                    "the wake stream {path} must exist, be open and have the type application/json"
                ))),
            },
        }
    }

    async fn look_up(&self, paths: &BTreeSet<String>, target: &Target) -> Result<Vec<(u32, Position, Change)>, Error> {
        if matches!(target, Target::WakeStream(own) if paths.contains(own)) {
            return Err(invalid("a subscription cannot follow its own wake stream"));
        }
        let (node, mut streams) = (&self.app.context.service, Vec::new());
        for path in paths {
            let (position, tail) = node.tail(path).await?;
            streams.push((node.group(path), position, (path.clone(), tail)));
        }
        Ok(streams)
    }

    async fn delete(&self) -> Result<Response, Error> {
        match self.propose_checked(Action::Delete, |found| self.permit(&[Scope::Delete], found)).await {
            Err(error) if error.code() != Code::SubscriptionNotFound => Err(error),
            _ => Ok(StatusCode::NO_CONTENT.into_response()),
        }
    }

    async fn link(&self, request: wire::Streams) -> Result<Response, Error> {
        let (paths, authority) = (request.paths()?, Authority::of(self.head)?);
        let check = |found: &Subscription| {
            permit_configuring(authority, found.roots().chain(paths.iter().map(String::as_str)), &found.settings.target)
        };
        let target = self.app.with(self.id, |found| check(found).map(|()| found.settings.target.clone()))?;
        let streams = self.look_up(&paths, &target).await?;
        // A new stream that the pattern matches must keep its pending data.
        self.app.observe_all().await?;
        let owner = self.owner()?;
        self.app.update_limits(owner.account.as_deref()).await?;
        self.propose_checked(Action::Link(owner, streams), check).await?;
        Ok(StatusCode::NO_CONTENT.into_response())
    }

    async fn unlink(&self, encoded: &str) -> Result<Response, Error> {
        let path = wire::stream_path(&path::decode(encoded).unwrap_or_default())?;
        self.propose_checked(Action::Unlink(path), |found| self.permit(&[Scope::Create], found)).await?;
        Ok(StatusCode::NO_CONTENT.into_response())
    }

    async fn claim(&self, request: wire::Claim) -> Result<Response, Error> {
        let check = |found: &Subscription| {
            self.permit(&[Scope::Read], found)?;
            self.app.check_owner(found)?;
            match found.settings.target {
                Target::WakeStream(_) => Ok(found.settings.lease_ms),
                Target::Webhook(_) => Err(invalid("only pull-wake subscriptions can be claimed")),
            }
        };
        let (lease_ms, claim) = (self.app.with(self.id, check)?, Action::Claim(wire::text("worker", request.worker)?));
        let (observed, at) = (self.observe().await, self.app.context.service.wall());
        let claimed = self.propose_checked(claim, |found| check(found).and_then(|_| Ok(found.check_claim(at)?))).await;
        let Reply::Wake { wake, generation, streams } = unless_stale(claimed, observed)? else {
            return Err(Rejection::NoPendingWork.into());
        };
        // During an upgrade the ack may reach an older node, which can only parse `Holder::Owner` tokens.
        let holder = if self.app.context.service.supports_account_limits() {
            Holder::Claimant(Authority::of(self.head)?.key_id())
        } else {
            Holder::Owner
        };
        let body = json!({
            "wake_id": wire::wake_id(wake),
            "generation": generation,
            "token": self.app.keys().first().map(|seed| signing::token(seed, self.id, Grant { wake, holder })),
            "streams": wire::cursors(streams),
            "lease_ttl_ms": lease_ms,
        });
        Ok(Json(body).into_response())
    }

    /// Returns the permissions of a wake token's holder. A claim stays valid only while its API key could claim again.
    fn authority_of(&self, holder: Holder, subscription: &Subscription) -> Result<Authority, Error> {
        let key = match holder {
            Holder::Owner => subscription.owner.key.clone(),
            Holder::Claimant(key) => key.map(|key| key.to_string()),
        };
        let authority = self.app.context.guard.resume(key.as_deref(), self.app.context.service.wall())?;
        for root in subscription.roots() {
            authority.permit(&[Scope::Read], root)?;
        }
        Ok(authority)
    }

    /// Rejects an ack that would leave a cursor where no read can begin.
    async fn check_offsets(&self, acks: &[(String, Offset)]) -> Result<(), Error> {
        let mut furthest = BTreeMap::new();
        for (path, offset) in acks {
            let known = furthest.entry(path).or_insert(*offset);
            *known = (*known).max(*offset);
        }
        for (path, offset) in furthest {
            if !self.app.with(self.id, |found| Ok(found.needs_offset_check(path, offset)))? {
                continue;
            }
            let from = ReadFrom::At(offset);
            let request =
                ReadRequest { path: path.clone(), incarnation: None, from, length_max: 1, leader: true, wait_ms: None };
            match self.app.context.service.read(request).await? {
                // The cursor of a deleted stream starts again if it is recreated.
                Ok(_) | Err(StreamRejection::StreamNotFound | StreamRejection::SoftDeleted) => {}
                Err(rejection) => {
                    let message =
                        format!("cannot acknowledge {path} at offset {offset}, which cannot be read: {rejection}");
                    return Err(Error::new(Code::InvalidOffset, message));
                }
            }
        }
        Ok(())
    }

    async fn ack(&self, body: Body, release: bool) -> Result<Response, Error> {
        let presented = single(&self.head.headers, &header::AUTHORIZATION, Code::TokenInvalid)?
            .and_then(|value| value.split_once(' '));
        let token =
            presented.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer")).map_or("", |(_, token)| token.trim());
        let Grant { wake, holder } = signing::verify(&self.app.keys(), self.id, token).ok_or_else(|| {
            Error::new(Code::TokenInvalid, "send the wake's token as Authorization: Bearer")
                .with(header::WWW_AUTHENTICATE, "Bearer")
        })?;
        let mut authority = self.app.with(self.id, |found| self.authority_of(holder, found))?;
        let body = self.app.context.guard.meter(&mut authority, &self.head.method, body).map_err(|(error, _)| error)?;
        let request: wire::Ack = self.read(body).await?;
        if request.wake_id != wire::wake_id(wake) {
            return Err(Rejection::Fenced.into());
        }
        let (generation, acks) = (request.generation, if release { Vec::new() } else { request.offsets()? });
        self.app.with(self.id, |found| Ok(found.check_wake(wake, generation, self.app.context.service.wall())?))?;
        // The worker may have read beyond the tails that it was given.
        let observed = if acks.is_empty() { Ok(()) } else { self.observe().await };
        self.check_offsets(&acks).await?;
        let action = Action::Ack { wake, generation, acks, done: release || request.done };
        let check = |found: &Subscription| {
            self.authority_of(holder, found)?;
            self.app.check_owner(found)
        };
        let next_wake = unless_stale(self.propose_checked(action, check).await, observed)? == Reply::Acked(true);
        Ok(if release {
            StatusCode::NO_CONTENT.into_response()
        } else {
            Json(json!({ "ok": true, "next_wake": next_wake })).into_response()
        })
    }
}

/// If the stream tails could not be read, replaces a rejection that depends on them with that temporary error.
fn unless_stale(result: Result<Reply, Error>, observed: Result<(), Error>) -> Result<Reply, Error> {
    match &result {
        Err(error) if matches!(error.code(), Code::NoPendingWork | Code::InvalidOffset) => observed.and(result),
        _ => result,
    }
}
