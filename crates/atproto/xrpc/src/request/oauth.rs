//! OAuth sessions, and the authentication of requests that use them.
//!
//! An OAuth session is one of the account's ordinary sessions, so an account lock or a new password affects it in the
//! same way. Each refresh starts a new *generation* of tokens, and only the newest generation is valid.

use crate::auth::{Access, Scope};
use crate::call::Call;
use crate::context::Context;
use crate::dpop::{ProofError, SKEW_SECONDS};
use crate::error::{Error, Name, Result};
use crate::jose::{self, inherited};
use crate::quota::Party;
use crate::response;
use crate::scope::{self, RequiredScope};
use crate::sessions::authorization;
use axum::http::{HeaderValue, header};
use highwater_pds::credentials::{Grant, Session, SessionId};
use highwater_pds::{AccountId, Authority};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

pub(crate) const ACCESS_TOKEN: &str = "access";
pub(crate) const ACCESS_SECONDS: u64 = 15 * 60;

/// The key with which a confidential client authenticates.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ClientKey {
    pub kid: String,
    pub thumbprint: String,
}

/// What the owner allowed a client. It is stored in the session's grant.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Consent {
    pub client_id: String,
    pub client_key: Option<ClientKey>,
    /// The thumbprint of the DPoP key.
    pub dpop_key: String,
    /// The scopes as requested.
    pub scope: String,
    /// The scopes with permission sets resolved, as of the newest token.
    pub permissions: String,
    /// The digest of the `jti` of the access token that the client held at a takeover.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub inherited_token: Option<String>,
}

impl Consent {
    pub fn of(session: &Session) -> Option<Self> {
        let Grant::OAuth(details) = &session.grant else { return None };
        serde_json::from_slice(details).ok()
    }

    pub fn grant(&self) -> Grant {
        Grant::OAuth(serde_json::json!(self).to_string().into())
    }
}

/// The content of an access token, a refresh token or an authorization code.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Handle {
    pub account: u64,
    pub session: [u8; 16],
    pub generation: u32,
    /// In seconds since 1970.
    pub expires: u64,
}

/// A request whose token and proof were verified.
pub(crate) struct Delegated {
    access: Access,
    permissions: String,
}

impl Context {
    /// The purpose string under which values are signed. It includes the ID of the latest restore from backup, so a
    /// restore invalidates all signed values.
    fn signing_purpose(&self, purpose: &str) -> String {
        let restore = self.host.state(|state| state.restore.as_ref().map(|restore| restore.id));
        format!("{purpose} {}", restore.unwrap_or_default())
    }

    /// Signs a value that a client hands back later. The client can read it.
    pub(crate) fn sign(&self, purpose: &str, value: &impl Serialize) -> Result<String> {
        Ok(self.auth()?.key.sign_value(&self.signing_purpose(purpose), value))
    }

    pub(crate) fn verified<T: DeserializeOwned>(&self, purpose: &str, text: &str) -> Option<T> {
        self.auth().ok()?.key.verified_value(&self.signing_purpose(purpose), text)
    }

    /// Reads an access token. One from before a takeover belongs to the first generation of its session.
    pub(crate) fn access_handle(&self, token: &str) -> Option<Handle> {
        if let Some(handle) = self.verified(ACCESS_TOKEN, token) {
            return Some(handle);
        }
        let issuer: inherited::Issuer = self.value(inherited::ISSUER)?;
        let claims: inherited::OAuthClaims = issuer.claims(&self.host, token).ok()?;
        let wanted = Some(jose::digest(&claims.jti));
        // The reference's tokens last longer than ours, which must not count as a clock that was set back.
        let expires = claims.exp.min(self.seconds() + ACCESS_SECONDS);
        self.host.state(|state| {
            let row = state.by_did(&claims.sub)?;
            let holds = |session: &Session| Consent::of(session).is_some_and(|one| one.inherited_token == wanted);
            let (id, _) = row.credentials.sessions.iter().find(|(_, session)| holds(session))?;
            Some(Handle { account: row.id.0, session: id.0, generation: 1, expires })
        })
    }

    pub(crate) fn seconds(&self) -> u64 {
        self.clock.wall().0 / 1_000
    }

    /// Whether a token was issued by a clock that has since been set back. It would outlive its lifetime by as much.
    pub(crate) fn is_from_the_future(&self, issued_seconds: u64) -> bool {
        issued_seconds > self.seconds() + SKEW_SECONDS
    }

    /// Whether a token with this expiry time and lifetime, both in seconds, is valid now.
    pub(crate) fn is_unexpired(&self, expires: u64, lifetime: u64) -> bool {
        self.seconds() < expires && !self.is_from_the_future(expires.saturating_sub(lifetime))
    }

    pub(crate) fn session(&self, handle: &Handle) -> Option<Session> {
        self.host.state(|state| {
            state
                .accounts
                .get(&AccountId(handle.account))?
                .credentials
                .sessions
                .get(&SessionId(handle.session))
                .cloned()
        })
    }
}

/// A 401 response. Clients read the header to decide whether to retry or refresh.
pub(crate) fn challenge(name: Name, message: &'static str) -> Error {
    let value = format!(r#"DPoP error="{}", error_description="{message}", algs="ES256""#, name.row().name);
    let value = HeaderValue::try_from(value).unwrap_or(HeaderValue::from_static("DPoP"));
    Error::new(name, message).with(header::WWW_AUTHENTICATE, value)
}

impl Call {
    pub(crate) fn uses_oauth(&self) -> bool {
        authorization(&self.head, "DPoP").is_ok()
    }

    /// Verifies the token and the proof. A proof can be verified only once, so the result is kept.
    fn delegated(&self) -> Result<&Delegated> {
        if let Some(delegated) = self.oauth.get() {
            return Ok(delegated);
        }
        let (context, token) = (&self.context, authorization(&self.head, "DPoP")?);
        let expired = || challenge(Name::InvalidOauthToken, "the token has expired, or was replaced or revoked");
        let handle = context.access_handle(token).ok_or_else(expired)?;
        let is_newest = |session: &Session| session.newest().generation == handle.generation;
        let session =
            context.session(&handle).filter(is_newest).filter(|_| context.is_unexpired(handle.expires, ACCESS_SECONDS));
        let consent = session.as_ref().and_then(Consent::of).ok_or_else(expired)?;
        let key = context.proofs.verify(&self.head, &context.options.public_url, Some(token), &*context.clock);
        let key = key.map_err(|error| match error {
            ProofError::Nonce => challenge(Name::UseDpopNonce, "retry with the nonce in the DPoP-Nonce header"),
            ProofError::Invalid(why) => challenge(Name::InvalidDpopProof, why),
            ProofError::Busy => response::busy("too many DPoP proofs; try again in a moment".into()),
        })?;
        if key != consent.dpop_key {
            return Err(challenge(Name::InvalidOauthToken, "the token is bound to another DPoP key"));
        }
        let (account, authority) = (AccountId(handle.account), Authority::Session(SessionId(handle.session)));
        // The OAuth scopes decide access to direct messages. Account management is denied, as for an app password.
        let access = Access { account, scope: Scope::AppPasswordPrivileged, authority };
        self.party.get_or_init(|| Party::Account(account));
        Ok(self.oauth.get_or_init(|| Delegated { access, permissions: consent.permissions }))
    }

    /// As [`Call::access`], and also accepts an OAuth session whose scopes permit `need`.
    pub(crate) fn access_for(&self, need: RequiredScope<'_>) -> Result<Access> {
        if !self.uses_oauth() {
            return self.access();
        }
        let access = self.delegated()?.access.clone();
        self.context
            .host
            .state(|state| state.accounts.get(&access.account).map(|row| access.authority.check(row)))
            .transpose()?;
        self.require(need)?;
        Ok(access)
    }

    /// As [`Call::owner`], and also accepts an OAuth session whose scopes permit `need`.
    pub(crate) fn owner_for(&self, need: RequiredScope<'_>) -> Result<Access> {
        if self.uses_oauth() { self.access_for(need) } else { self.owner() }
    }

    /// Checks that an authenticated request's scopes also permit `need`. Password sessions have no scopes, and always
    /// pass.
    pub(crate) fn require(&self, need: RequiredScope<'_>) -> Result<()> {
        if !self.uses_oauth() || scope::permits(&self.delegated()?.permissions, need) {
            return Ok(());
        }
        let error = Error::new(Name::ScopeMissingError, format!("Missing required scope \"{}\"", need.scope()));
        Err(error.with(header::WWW_AUTHENTICATE, HeaderValue::from_static(r#"DPoP error="insufficient_scope""#)))
    }
}
