//! Authenticates password sessions and the administrator, and applies account changes for a caller.
//!
//! A token only identifies a session. The account's stored state (its *row*) decides whether that session is open and
//! what it may do, so an account lock, a logout or a revoked password takes effect immediately.
//!
//! Session changes are synced to the WAL before the response. A token rotation lost in a crash would invalidate the
//! token that the client already holds.

use crate::app_texts::{WRONG_LOGIN, WRONG_SCOPE};
use crate::appeal;
use crate::auth::{Access, Authenticator, Scope};
use crate::call::{self, Call, Received};
use crate::context::{Context, server_did};
use crate::error::{Error, Name, Result};
use crate::holder::{self, Holder};
use crate::jose::inherited::{ISSUER, Issuer};
use crate::jose::{SessionClaims, SessionKey, TokenError, TokenScope};
use crate::limits::{Points, Rate, Requester};
use crate::passwords::{Cost, Passwords};
use axum::http::header;
use axum::http::request::Parts;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use highwater_base::Lock as _;
use highwater_host::{CommitError, Host};
use highwater_pds::credentials::{Change, Grant, Issued, SessionId};
use highwater_pds::identity::Update;
use highwater_pds::{AccessError, Account, Authority, Caller, Fact, lifecycle};
use hmac::{Hmac, KeyInit as _, Mac as _};
use sha2::Sha256;
use std::fmt;
use std::sync::{Mutex, MutexGuard};
use thiserror::Error as Errors;

/// The administrator's user name.
const ADMIN: &str = "admin";

/// Authentication settings.
#[derive(Clone, Default)]
pub struct AuthOptions {
    /// The password for `com.atproto.admin` methods. Without one they are disabled.
    pub admin_password: Option<String>,
    /// The cost of new password hashes.
    pub cost: Cost,
}

impl fmt::Debug for AuthOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let admin = self.admin_password.is_some();
        f.debug_struct("AuthOptions").field("admin_password", &admin).field("cost", &self.cost).finish()
    }
}

/// Why authentication could not be initialized.
#[derive(Debug, Errors)]
pub enum AuthError {
    /// The session secret cannot be decrypted.
    #[error(
        "cannot decrypt the session secret; set pds.encryption_file to the key file this directory was created with"
    )]
    Secret,
    /// The session secret could not be stored.
    #[error("cannot store the session secret: {0}")]
    Unsettled(#[from] CommitError),
}

/// Authenticates sessions and the administrator.
pub struct Auth {
    pub(crate) key: SessionKey,
    pub(crate) passwords: Passwords,
    /// This server's DID, which is the audience of its tokens.
    audience: String,
    /// A keyed digest of the admin password, for constant-time comparison.
    admin: Mutex<Option<[u8; 32]>>,
    admin_key: [u8; 32],
}

impl fmt::Debug for Auth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Auth")
            .field("audience", &self.audience)
            .field("admin", &self.admin_digest().is_some())
            .finish_non_exhaustive()
    }
}

/// Returns 32 cryptographically secure random bytes.
fn random_32_bytes(host: &Host) -> [u8; 32] {
    let mut drawn = [0; 32];
    drawn.as_chunks_mut::<8>().0.iter_mut().for_each(|part| *part = host.random_u64().to_le_bytes());
    drawn
}

fn digest(key: &[u8; 32], password: &[u8]) -> Hmac<Sha256> {
    let mut mac = Hmac::<Sha256>::new_from_slice(key).expect("HMAC takes keys of any length");
    mac.update(password);
    mac
}

/// A pair of tokens.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Tokens {
    pub access: String,
    pub refresh: String,
}

pub(crate) fn authorization<'a>(head: &'a Parts, scheme: &str) -> Result<&'a str> {
    let missing = || Error::new(Name::AuthMissing, format!("the method needs `Authorization: {scheme} …`"));
    let value = head.headers.get(header::AUTHORIZATION).ok_or_else(missing)?;
    let (found, rest) = value.to_str().ok().and_then(|value| value.split_once(' ')).ok_or_else(missing)?;
    if found.eq_ignore_ascii_case(scheme) { Ok(rest.trim()) } else { Err(missing()) }
}

/// The request's bearer token.
/// # Errors
/// `AuthMissing`.
pub(crate) fn bearer(head: &Parts) -> Result<&str> {
    authorization(head, "Bearer")
}

impl From<TokenError> for Error {
    fn from(error: TokenError) -> Self {
        let name = if error == TokenError::Expired { Name::ExpiredToken } else { Name::InvalidToken };
        Self::new(name, error.to_string())
    }
}

fn ended() -> Error {
    AccessError::Ended.into()
}

impl Auth {
    /// Loads the session secret, or generates one and waits until it is durable.
    /// # Errors
    /// [`AuthError`].
    pub fn open(host: &Host, options: AuthOptions) -> std::result::Result<Self, AuthError> {
        let kept = host.state(|state| state.session_secret.clone());
        let secret = match kept {
            Some((sealed, secret)) => host.unseal(sealed, &secret).and_then(|secret| secret.try_into().ok()),
            None => {
                let drawn = random_32_bytes(host);
                let (sealed, secret) = host.seal(&drawn);
                host.wait(host.note(Fact::SessionSecret { sealed, secret }))?;
                Some(drawn)
            }
        };
        let admin_key = random_32_bytes(host);
        let admin = options
            .admin_password
            .map(|password| digest(&admin_key, password.as_bytes()).finalize().into_bytes().into());
        Ok(Self {
            key: SessionKey::new(secret.ok_or(AuthError::Secret)?),
            passwords: Passwords::new(options.cost),
            audience: server_did(host.zone()),
            admin: Mutex::new(admin),
            admin_key,
        })
    }

    /// Replaces the admin password.
    pub fn set_admin_password(&self, password: &str) {
        *self.admin_digest() = Some(digest(&self.admin_key, password.as_bytes()).finalize().into_bytes().into());
    }

    fn admin_digest(&self) -> MutexGuard<'_, Option<[u8; 32]>> {
        self.admin.locked()
    }

    /// The number of password hashes computed so far.
    #[must_use]
    pub fn hashes_computed(&self) -> u64 {
        self.passwords.computed()
    }

    /// This server's DID.
    pub(crate) fn audience(&self) -> &str {
        &self.audience
    }

    /// Verifies the request's access or refresh token.
    fn claims(&self, context: &Context, head: &Parts) -> Result<SessionClaims> {
        let (token, now) = (bearer(head)?, context.seconds());
        let verified = self.key.verify(token, &self.audience, now);
        if matches!(verified, Err(TokenError::Form | TokenError::Signature))
            && let Some(issuer) = context.value::<Issuer>(ISSUER)
        {
            return Ok(issuer.verify(&context.host, token, now)?);
        }
        Ok(verified?)
    }

    /// Verifies the request's refresh token.
    /// # Errors
    /// `AuthMissing`, `InvalidToken`, `ExpiredToken`.
    pub(crate) fn refresh_claims(&self, context: &Context, head: &Parts) -> Result<SessionClaims> {
        let claims = self.claims(context, head)?;
        if claims.scope != TokenScope::Refresh {
            return Err(Error::new(Name::InvalidToken, "this is an access token; the method takes a refresh token"));
        }
        Ok(claims)
    }

    /// Issues the tokens of a session generation. The refresh token is always the same, and the access token's lifetime
    /// starts now.
    pub(crate) fn tokens(&self, context: &Context, account: &Account, id: SessionId, issued: Issued) -> Result<Tokens> {
        let session = account.credentials.sessions.get(&id).ok_or_else(ended)?;
        let mint = |scope, at| {
            let subject = account.did.to_string();
            let claims = SessionClaims { scope, subject, session: id, generation: issued.generation, issued: at };
            self.key.mint(&claims, &self.audience)
        };
        let now = context.clock.wall().0 / 1_000;
        Ok(Tokens {
            access: mint(TokenScope::of(&session.grant), now),
            refresh: mint(TokenScope::Refresh, issued.at.0 / 1_000_000),
        })
    }

    /// Issues the tokens of a taken-down account. The lexicon requires a refresh token, but it has no session to refresh.
    pub(crate) fn appeal_tokens(&self, context: &Context, account: &Account, grant: &Grant) -> Tokens {
        let session = appeal::password_id(account, grant.app_password());
        let mint = |scope| {
            let claims = SessionClaims {
                scope,
                subject: account.did.to_string(),
                session,
                generation: 1,
                issued: context.seconds(),
            };
            self.key.mint(&claims, &self.audience)
        };
        Tokens { access: mint(TokenScope::TakenDown), refresh: mint(TokenScope::Refresh) }
    }

    /// Verifies the admin password. Failures are rate-limited per address.
    /// # Errors
    /// `AuthMissing`, `AuthenticationRequired`, `RateLimitExceeded`; `Forbidden` if no admin password is set.
    pub(crate) fn admin(&self, call: &Call) -> Result<()> {
        let given = authorization(&call.head, "Basic")?;
        let Some(kept) = *self.admin_digest() else {
            return Err(Error::new(Name::Forbidden, "admin methods are disabled: set `pds.admin_password_file`"));
        };
        let (limits, now) = (&call.context.limits, call.context.clock.wall());
        limits.admin_may(call.peer, now)?;
        let decoded = STANDARD.decode(given).unwrap_or_default();
        let colon = decoded.iter().position(|byte| *byte == b':').unwrap_or(decoded.len());
        let (user, password) = decoded.split_at(colon);
        let fits = digest(&self.admin_key, password.get(1..).unwrap_or_default()).verify_slice(&kept).is_ok();
        if !fits || user != ADMIN.as_bytes() {
            limits.admin_failed(call.peer, now);
            return Err(Error::new(Name::AuthenticationRequired, "the administrator's name or password is wrong"));
        }
        Ok(())
    }
}

impl Authenticator for Auth {
    fn access(&self, context: &Context, head: &Parts) -> Result<Access> {
        let claims = self.claims(context, head)?;
        if context.is_from_the_future(claims.issued) {
            return Err(TokenError::Expired.into());
        }
        let scope = match claims.scope {
            TokenScope::Access => Scope::Full,
            TokenScope::AppPass | TokenScope::TakenDown => Scope::AppPassword,
            TokenScope::AppPassPrivileged => Scope::AppPasswordPrivileged,
            TokenScope::Refresh => {
                return Err(Error::new(
                    Name::InvalidToken,
                    "this is a refresh token; the method takes an access token",
                ));
            }
        };
        context.host.state(|state| {
            let account = state.by_did(&claims.subject).ok_or_else(ended)?;
            if claims.scope == TokenScope::TakenDown {
                let authority = appeal::authorize(account, claims.session, head.uri.path())?;
                return Ok(Access { account: account.id, scope, authority });
            }
            let authority = Authority::Session(claims.session);
            authority.check(account)?;
            let session = account.credentials.sessions.get(&claims.session).ok_or_else(ended)?;
            if TokenScope::of(&session.grant) != claims.scope {
                return Err(Error::new(Name::InvalidToken, "the token's scope does not match its session"));
            }
            Ok(Access { account: account.id, scope, authority })
        })
    }

    fn auth(&self) -> Option<&Auth> {
        Some(self)
    }
}

impl Call {
    /// The session service.
    /// # Errors
    /// `AuthMissing` if sessions are not supported.
    pub(crate) fn auth(&self) -> Result<&Auth> {
        self.context.auth()
    }

    /// Authenticates a session opened with the account password, which account management requires.
    /// # Errors
    /// As [`Call::access`]; `InvalidToken` for an app password session.
    pub(crate) fn owner(&self) -> Result<Access> {
        let access = self.access()?;
        if access.scope == Scope::Full {
            return Ok(access);
        }
        Err(Error::new(
            Name::InvalidToken,
            format!("{WRONG_SCOPE}: an app password cannot manage the account; log in with the account password"),
        ))
    }

    /// Authenticates the administrator, or the moderation service on one of its methods.
    /// # Errors
    /// `AuthMissing`, `AuthenticationRequired`, `RateLimitExceeded`, `Forbidden`.
    pub(crate) fn admin(&self) -> Result<()> {
        if self.is_moderator {
            return Ok(());
        }
        self.auth()?.admin(self)?;
        self.mark_as_operator();
        Ok(())
    }

    /// Whether a request to a public method has the admin password, which reveals what was taken down.
    pub(crate) fn is_admin(&self) -> bool {
        self.uses_basic_auth() && self.admin().is_ok()
    }

    /// Whether the request uses Basic authentication, as the administrator does.
    pub(crate) fn uses_basic_auth(&self) -> bool {
        authorization(&self.head, "Basic").is_ok()
    }

    /// The authenticated account's row.
    /// # Errors
    /// `ExpiredToken` if it does not exist.
    pub(crate) fn row(&self, access: &Access) -> Result<Account> {
        let row = self.context.host.state(|state| state.accounts.get(&access.account).cloned());
        row.ok_or_else(ended)
    }
}

impl Received {
    /// Checks an account password, but not an app password. An unknown name takes as long as a wrong password.
    /// # Errors
    /// `AuthenticationRequired`, `RateLimitExceeded`, or the error for the account's status.
    pub(crate) async fn verify_password(&self, identifier: &str, password: &str) -> Result<Caller> {
        let row = self.context.find_account(identifier);
        let requester = Requester::named(identifier, row.as_ref().map(|row| row.id));
        self.context.limits.session(self.peer, requester, self.context.clock.wall())?;
        let hash = row.as_ref().and_then(|row| row.credentials.password.clone());
        let fits = self.context.auth()?.passwords.verify(self.party, password, hash.as_deref()).await?;
        let (row, hash) =
            row.zip(hash).filter(|_| fits).ok_or_else(|| Error::new(Name::AuthenticationRequired, WRONG_LOGIN))?;
        row.may_have_sessions()?;
        Ok(Caller { account: row.id, authority: Authority::Password(hash) })
    }
}

impl Context {
    pub(crate) fn holder(&self, caller: &Caller) -> Result<Holder> {
        self.host.state(|state| Holder::of(state.accounts.get(&caller.account)?, &caller.authority)).ok_or_else(ended)
    }

    /// Charges writes to the rate limit of the credential's holder.
    pub(crate) fn charge(&self, access: &Access, writes: impl IntoIterator<Item = Points>) -> Result<Option<Rate>> {
        let holder = self.holder(&access.caller())?;
        self.limits.write_as(access.account, holder, writes, self.clock.wall())
    }

    /// Durably applies credential changes, on a blocking thread. With no changes, it only checks the caller's
    /// credential.
    pub(crate) async fn commit_credentials(
        &self,
        caller: impl Into<Caller>,
        changes: impl IntoIterator<Item = Change>,
    ) -> Result<()> {
        let (host, caller) = (self.host.clone(), caller.into());
        let id = caller.account;
        let facts = changes.into_iter().map(|change| Fact::Credentials(id, change)).collect();
        call::blocking(move || host.facts(caller, facts)).await?.await?;
        Ok(())
    }

    /// Stores private values of an account, atomically and durably.
    pub(crate) async fn store_private(&self, caller: Caller, values: Vec<(&str, String)>) -> Result<()> {
        let facts = values
            .into_iter()
            .map(|(name, value)| Fact::Private(caller.account, name.to_owned(), value.into()))
            .collect();
        let host = self.host.clone();
        Ok(call::blocking(move || host.facts(caller, facts)).await?.await?)
    }

    /// Applies and announces a change that the account's DID document already shows.
    pub(crate) async fn update_identity(&self, caller: Caller, update: Update) -> Result<()> {
        let host = self.host.clone();
        Ok(call::blocking(move || host.update_identity(caller, update)).await??)
    }

    /// Changes an account's status, on a blocking thread because it signs and may read from disk.
    pub(crate) async fn change(&self, caller: impl Into<Caller>, change: lifecycle::Change) -> Result<()> {
        let (host, caller) = (self.host.clone(), caller.into());
        call::blocking(move || host.change(caller, change)).await?.await?;
        Ok(())
    }

    /// The session service.
    /// # Errors
    /// `AuthMissing` if sessions are not supported.
    pub(crate) fn auth(&self) -> Result<&Auth> {
        self.gatekeeper.auth().ok_or_else(|| Error::new(Name::AuthMissing, "this server does not support sessions"))
    }

    /// Returns 16 cryptographically secure random bytes.
    pub(crate) fn random_16_bytes(&self) -> [u8; 16] {
        let drawn = u128::from(self.draw()) << 64 | u128::from(self.draw());
        drawn.to_be_bytes()
    }

    /// Opens a session and returns the updated row and the tokens. `authority` is checked again, because the password
    /// may have changed while it was being verified.
    pub(crate) async fn open_session(
        &self,
        did: &str,
        grant: Grant,
        authority: Authority,
    ) -> Result<(Account, Tokens)> {
        let host = &self.host;
        let row = || host.state(|state| state.by_did(did).cloned()).ok_or_else(ended);
        let (account, id) = (row()?.id, SessionId(self.random_16_bytes()));
        let (opener, at) = (host.clone(), host.now());
        let caller = Caller { account, authority };
        call::blocking(move || opener.facts_from(caller, |row| holder::open_session(row, id, grant, at)))
            .await?
            .await?;
        let row = row()?;
        let issued = row.credentials.sessions.get(&id).ok_or_else(ended)?.newest();
        let tokens = self.auth()?.tokens(self, &row, id, issued)?;
        Ok((row, tokens))
    }
}
