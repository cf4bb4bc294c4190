//! The request passed to a method handler, with size-limited body readers.

use crate::auth::{Access, Scope};
use crate::compression::Inflater;
use crate::context::Context;
use crate::error::{Error, Name, Result};
use crate::limits::network;
use crate::query::Query;
use crate::quota::{Party, Reservation};
use crate::request::oauth::Delegated;
use crate::request::surrogates;
use crate::scope::RequiredScope;
use axum::body::Body;
use axum::extract::ConnectInfo;
use axum::http::header;
use axum::http::request::Parts;
use bytes::Bytes;
use highwater_host::Host;
use highwater_http::bounded::{BodyError, Bounded, Pace};
use highwater_pds::{Account, Authority, Status, Unserved};
use serde::de::DeserializeOwned;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::time::timeout;

/// The step by which a body's memory reservation grows.
const STEP_BYTES: usize = 64 << 10;

/// Bodies up to this size are parsed on the async thread, which takes well under a millisecond.
const INLINE_PARSE_BYTES_MAX: usize = 16 << 10;

/// A form may hold a scope of 16 KiB, and again inside a development client's ID, where it is percent-encoded twice.
const FORM_BYTES_MAX: usize = 128 << 10;

/// The length limit of a parser error in a response.
const ERROR_CHARS_MAX: usize = 300;

/// A request extension with the client's address. It overrides the socket address, for example behind a proxy.
#[derive(Debug, Clone, Copy)]
pub struct Peer(pub IpAddr);

/// A request to a method.
pub struct Call {
    /// The shared server state.
    pub context: Arc<Context>,
    /// The request's head.
    pub head: Parts,
    /// The query parameters.
    pub query: Query,
    /// The client's address.
    pub peer: IpAddr,
    /// The unread body.
    pub body: Body,
    /// The client, once authenticated.
    pub(super) party: OnceLock<Party>,
    /// The OAuth session, once its token and proof have been verified.
    pub(super) oauth: OnceLock<Delegated>,
    /// Whether the admin password has been verified.
    operator: AtomicBool,
    /// Whether the moderation service has sent a valid token for this method.
    pub(crate) is_moderator: bool,
}

/// A request without its body. Unlike a [`Call`], it can be borrowed across an await.
pub(crate) struct Received {
    pub context: Arc<Context>,
    pub head: Parts,
    pub query: Query,
    pub peer: IpAddr,
    /// As [`Call::party`].
    pub party: Party,
}

impl Call {
    pub(crate) fn received(&self) -> Received {
        let (context, head, query) = (Arc::clone(&self.context), self.head.clone(), self.query.clone());
        Received { context, head, query, peer: self.peer, party: self.party() }
    }

    pub(crate) fn new(context: Arc<Context>, head: Parts, body: Body) -> Self {
        let (query, peer) = (Query::of_url(head.uri.query()), peer(&head));
        Self {
            context,
            head,
            query,
            peer,
            body,
            party: OnceLock::new(),
            oauth: OnceLock::new(),
            operator: AtomicBool::new(false),
            is_moderator: false,
        }
    }

    /// Authenticates the request against the durable state. Pass [`Access::caller`] with any change, so that the
    /// credential is checked again when the change commits.
    /// # Errors
    /// As [`crate::Authenticator::access`].
    pub fn access(&self) -> Result<Access> {
        // OAuth needs `access_for` with an explicit scope, so that a new method is closed to OAuth clients by default.
        if self.uses_oauth() {
            return Err(Error::new(Name::Forbidden, "OAuth credentials are not supported for this endpoint"));
        }
        let access = self.context.gatekeeper.access(&self.context, &self.head)?;
        self.party.get_or_init(|| match access.scope {
            Scope::Full => Party::Account(access.account),
            Scope::AppPassword | Scope::AppPasswordPrivileged => Party::AppPasswords(access.account),
        });
        Ok(access)
    }

    /// Marks the request as the administrator's.
    pub(crate) fn mark_as_operator(&self) {
        self.operator.store(true, Ordering::Relaxed);
    }

    /// Returns a handle for reading `account`. An inactive one is readable only by the administrator and its owner.
    /// # Errors
    /// `RepoNotFound`, `RepoTakendown`, `RepoSuspended`, `RepoDeactivated`; as [`Self::access`] for an invalid session.
    pub fn reads(&self, account: &Account) -> Result<Host> {
        let host = &self.context.host;
        let Err(unserved) = account.served() else { return Ok(host.clone()) };
        let is_appellant = || {
            account.standing.taken_down
                && self.access().is_ok_and(|access| access.account == account.id && access.authority == Authority::Key)
        };
        let mut admin_error = None;
        if !account.standing.erased && self.uses_basic_auth() {
            match self.admin() {
                Ok(()) => return Ok(host.for_admin()),
                Err(error) => admin_error = Some(error),
            }
        }
        if !account.standing.erased && is_appellant() {
            return Ok(host.for_admin());
        }
        let shows = self.head.headers.contains_key(header::AUTHORIZATION);
        if account.owner_reads() && shows && self.access_for(RequiredScope::Session)?.account == account.id {
            return Ok(host.for_owner());
        }
        self.context.check_not_waiting(account.id)?;
        let reason = if account.owner_reads() { Unserved::Inactive(Status::Deactivated) } else { unserved };
        let error = Error::from(reason);
        // A hidden account must look like one that does not exist.
        let Some(rejected) = admin_error.filter(|_| error.name() != Name::RepoNotFound) else { return Err(error) };
        Err(Error::new(error.name(), format!("{}; {}", error.message(), rejected.message())))
    }

    /// The client to charge for rate limits and quotas.
    #[must_use]
    pub fn party(&self) -> Party {
        if self.operator.load(Ordering::Relaxed) {
            return Party::Operator;
        }
        self.party.get().copied().unwrap_or_else(|| Party::Address(network(self.peer)))
    }

    /// The body's media type, in lower case and without its parameters.
    #[must_use]
    pub fn media_type(&self) -> Option<String> {
        let value = self.head.headers.get(header::CONTENT_TYPE)?.to_str().ok()?;
        Some(value.split(';').next().unwrap_or_default().trim().to_ascii_lowercase())
    }

    /// Reads a small JSON body.
    /// # Errors
    /// `UnsupportedMediaType`, `PayloadTooLarge`, `RequestTimeout`, `NotEnoughResources`; `InvalidRequest` if it does
    /// not parse.
    pub async fn json<T: DeserializeOwned>(&mut self) -> Result<T> {
        self.json_up_to(self.context.options.fields_bytes_max).await
    }

    pub(crate) async fn json_up_to<T: DeserializeOwned>(&mut self, bytes_max: usize) -> Result<T> {
        self.check_json()?;
        let body = self.bytes(bytes_max).await?;
        parse(&body.value)
    }

    /// Reads the fields of a form, or of the JSON object that some OAuth clients send instead.
    pub(crate) async fn form(&mut self) -> Result<Query> {
        let body = self.bytes(self.context.options.fields_bytes_max.max(FORM_BYTES_MAX)).await?.value;
        match self.media_type().as_deref() {
            Some("application/x-www-form-urlencoded") => Query::parse(Some(&String::from_utf8_lossy(&body))),
            Some("application/json") => {
                let object: serde_json::Map<String, serde_json::Value> = parse(&body)?;
                let texts = object.iter().filter_map(|(name, value)| Some((name, value.as_str()?)));
                Query::parse(Some(&form_urlencoded::Serializer::new(String::new()).extend_pairs(texts).finish()))
            }
            _ => Err(Error::new(Name::UnsupportedMediaType, "the body must be application/x-www-form-urlencoded")),
        }
    }

    /// Reads a possibly large JSON body and converts it with `make`, on a blocking thread unless it is small. The
    /// result inherits the body's memory reservation, so it must not be larger than the body.
    /// # Errors
    /// As [`Self::json`], and those of `make`.
    pub(crate) async fn large_json<T: DeserializeOwned, M: Send + 'static>(
        &mut self,
        make: impl FnOnce(T) -> Result<M> + Send + 'static,
    ) -> Result<Read<M>> {
        self.check_json()?;
        let Read { value: body, reservation } = self.bytes(self.context.options.json_bytes_max).await?;
        let small = body.len() <= INLINE_PARSE_BYTES_MAX;
        let work = move || parse(&body).and_then(make).map(|value| Read { value, reservation });
        if small {
            return work();
        }
        // Parsed values are many times larger than their text, so only a few bodies are parsed at once.
        let permit = Arc::clone(&self.context.parsing).acquire_owned().await;
        let permit = permit.map_err(|error| crate::response::internal(&error))?;
        let parsed = blocking(move || {
            let _permit = permit;
            work()
        });
        parsed.await?
    }

    fn check_json(&self) -> Result<()> {
        match self.media_type().as_deref() {
            Some("application/json") => Ok(()),
            _ => Err(Error::new(Name::UnsupportedMediaType, "the body must be application/json")),
        }
    }

    /// Reads a whole body of at most `bytes_max` bytes.
    /// # Errors
    /// `UnsupportedMediaType` for another encoding than gzip; `PayloadTooLarge`, `RequestTimeout`, `NotEnoughResources`.
    async fn bytes(&mut self, bytes_max: usize) -> Result<Read<Bytes>> {
        let inflater = Inflater::for_request(&self.head.headers);
        if inflater.is_none() {
            self.check_uncompressed()?;
        }
        let body = self.take_body(bytes_max as u64, Duration::from_millis(self.context.options.body_ms_max))?;
        // Reserve memory as bytes arrive. Reserving the declared length would let an idle client starve the others.
        let step = STEP_BYTES.min(bytes_max.next_multiple_of(1 << 10));
        let mut reservation = self.context.bodies.take(self.party(), step >> 10)?;
        let value =
            body.read(|held| reservation.grow((held as usize).min(bytes_max).next_multiple_of(step) >> 10)).await?;
        let Some(mut inflater) = inflater else { return Ok(Read { value, reservation }) };
        let inflating = blocking(move || {
            let mut plain = Vec::new();
            inflater.write(&value, |part| {
                let held = plain.len() + part.len();
                if held > bytes_max {
                    return Err(BodyError::TooLarge(bytes_max as u64).into());
                }
                reservation.grow((value.len() + held).next_multiple_of(step) >> 10)?;
                plain.extend_from_slice(part);
                Ok(())
            })?;
            inflater.finish()?;
            Ok(Read { value: plain.into(), reservation })
        });
        inflating.await?
    }

    pub(crate) fn check_uncompressed(&self) -> Result<()> {
        if self.head.headers.get(header::CONTENT_ENCODING).is_some_and(|encoding| encoding != "identity") {
            return Err(Error::new(Name::UnsupportedMediaType, "the body must be uncompressed or gzip"));
        }
        Ok(())
    }

    /// The request body, as a stream with limits.
    pub(crate) fn take_body(&mut self, bytes_max: u64, total: Duration) -> Result<Bounded> {
        let options = &self.context.options;
        let pace = Pace {
            idle: Duration::from_millis(options.body_idle_ms_max),
            grace: Duration::from_millis(options.body_grace_ms),
            bytes_per_second_min: options.body_bytes_per_second_min,
            total,
        };
        Ok(Bounded::new(std::mem::take(&mut self.body), bytes_max, pace)?)
    }
}

impl From<BodyError> for Error {
    fn from(error: BodyError) -> Self {
        let name = match error {
            BodyError::TooLarge(_) => Name::PayloadTooLarge,
            BodyError::Timeout => Name::RequestTimeout,
            BodyError::Incomplete => Name::InvalidRequest,
        };
        Self::new(name, error.to_string())
    }
}

/// A body, or a value made from it, with its memory reservation.
pub(crate) struct Read<T> {
    pub value: T,
    pub reservation: Reservation,
}

/// Parses a JSON body.
fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T> {
    let body = body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(body);
    let retry = |error| surrogates::repair(body).map_or(Err(error), |repaired| serde_json::from_slice(&repaired));
    serde_json::from_slice(body).or_else(retry).map_err(|error| {
        // Truncate the error, which may quote the body.
        let excerpt: String = error.to_string().chars().take(ERROR_CHARS_MAX).collect();
        Error::invalid(format!("invalid request body: {excerpt}"))
    })
}

/// Runs `work` on a blocking thread.
/// # Errors
/// `InternalServerError` if it panics.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T> {
    crate::simulation::spawn_blocking(work).await.map_err(|error| crate::response::internal(&error))
}

/// Runs a storage read on a blocking thread, with limited concurrency.
/// # Errors
/// `NotEnoughResources` if the wait for a permit times out, and those of `read`.
pub(crate) async fn reading<T: Send + 'static>(
    context: &Context,
    read: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    let wait = Duration::from_millis(context.options.read_wait_ms_max);
    let permit = timeout(wait, Arc::clone(&context.reads).acquire_owned()).await;
    let permit =
        permit.map_err(|_| crate::response::busy("too many reads at once; try again in a moment".to_owned()))?;
    let permit = permit.map_err(|error| crate::response::internal(&error))?;
    let work = blocking(move || {
        let _permit = permit;
        read()
    });
    work.await?
}

/// The client's address.
pub(crate) fn peer(head: &Parts) -> IpAddr {
    let forwarded = head.extensions.get::<Peer>().map(|peer| peer.0);
    let socket = || head.extensions.get::<ConnectInfo<SocketAddr>>().map(|info| info.0.ip());
    forwarded.or_else(socket).unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED)).to_canonical()
}
