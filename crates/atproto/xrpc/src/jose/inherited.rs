//! Session tokens that the reference PDS issued before a takeover.

use super::session::{ACCESS_SECONDS, SessionClaims, TokenError, TokenScope};
use super::{decode, decode_json, split};
use crate::appeal;
use crate::passwords::inherited::{PREFIX, short_digest};
use highwater_host::Host;
use highwater_pds::credentials::SessionId;
use hmac::{Hmac, KeyInit as _, Mac as _};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sha2::Sha256;

/// The name of the server value with the [`Issuer`]. It expires with the last token.
pub(crate) const ISSUER: &str = "takeover.sessions";

/// The replaced server's secret and DID.
#[derive(Serialize, Deserialize)]
pub(crate) struct Issuer {
    pub sealed: bool,
    pub secret: Vec<u8>,
    pub audience: String,
    /// The time of the takeover in seconds since 1970. The secret gives no access to later sessions.
    pub until: u64,
}

#[derive(Deserialize)]
struct Payload {
    scope: TokenScope,
    aud: String,
    sub: String,
    iat: u64,
    exp: u64,
    jti: Option<String>,
}

/// The claims of an OAuth access token.
#[derive(Deserialize)]
pub(crate) struct OAuthClaims {
    pub sub: String,
    pub jti: String,
    pub exp: u64,
}

impl Issuer {
    /// Verifies a token's signature. The header is ignored: the algorithm is HS256.
    pub fn claims<T: DeserializeOwned>(&self, host: &Host, token: &str) -> Result<T, TokenError> {
        let parts = split(token).ok_or(TokenError::Form)?;
        let secret = host.unseal(self.sealed, &self.secret).ok_or(TokenError::Signature)?;
        let mac = Hmac::<Sha256>::new_from_slice(&secret).expect("HMAC takes keys of any length");
        let signature = decode(parts.signature).ok_or(TokenError::Form)?;
        mac.chain_update(parts.signed).verify_slice(&signature).map_err(|_| TokenError::Signature)?;
        decode_json(parts.payload).ok_or(TokenError::Form)
    }

    /// Verifies a password session's token, and finds the session that was created for it.
    pub fn verify(&self, host: &Host, token: &str, now: u64) -> Result<SessionClaims, TokenError> {
        let payload: Payload = self.claims(host, token)?;
        if payload.aud != self.audience {
            return Err(TokenError::Audience);
        }
        let session = match payload.scope {
            _ if now >= payload.exp || payload.iat > self.until => None,
            TokenScope::Refresh => payload.jti.as_deref().map(|id| SessionId(short_digest(id))),
            _ if now >= payload.iat + ACCESS_SECONDS => None,
            TokenScope::TakenDown => appeal_id(host, &payload.sub),
            _ => self.session_of_access_token(host, &payload),
        };
        let session = session.ok_or(TokenError::Expired)?;
        Ok(SessionClaims { scope: payload.scope, subject: payload.sub, session, generation: 1, issued: payload.iat })
    }

    /// An access token names no session, but was issued together with the refresh token that does.
    fn session_of_access_token(&self, host: &Host, payload: &Payload) -> Option<SessionId> {
        host.state(|state| {
            let found = state.by_did(&payload.sub)?.credentials.sessions.iter().find(|(_, session)| {
                let opened = session.opened.0;
                TokenScope::of(&session.grant) == payload.scope
                    && opened <= self.until * 1_000_000
                    && (opened / 1_000_000).abs_diff(payload.iat) <= 1
            });
            found.map(|(id, _)| *id)
        })
    }
}

/// A taken-down account's token has no session. It lasts while the password is the inherited one.
fn appeal_id(host: &Host, did: &str) -> Option<SessionId> {
    host.state(|state| {
        let row = state.by_did(did)?;
        row.credentials.password.as_ref()?.starts_with(PREFIX).then(|| appeal::password_id(row, None))
    })
}
