//! An account's passwords and sessions.
//!
//! A login opens a *session*, a chain of refresh tokens in which each generation is exchanged for the next. Tokens are
//! not stored. A token is derived from the session ID, the generation and its issue time, so a repeated request gets
//! the same token.
//!
//! See the `com.atproto.server.*Session` lexicons and `docs/reference/pds-logins.md`.

mod session;
#[cfg(test)]
mod tests;

pub use session::{
    GENERATIONS_KEPT_MAX, GraceOver, Grant, Issued, REFRESH_GRACE_SECONDS, REFRESH_SECONDS, Refresh, Session, SessionId,
};

use crate::time::Micros;
use highwater_base::codec::{DecodeError, Reader, Writer};
use std::collections::BTreeMap;

/// The limit on an account's sessions. A login that has not made space evicts the least recently refreshed one.
///
/// A program that logs in every minute opens 120 sessions within an access token's two-hour lifetime, and must not
/// evict a well-behaved session that refreshes only on expiry. A session takes about 60 bytes of the row.
pub const SESSIONS_MAX: usize = 200;

/// The limit on an account's app passwords. It is far more than a bot needs, and limits the work of a login.
pub const APP_PASSWORDS_MAX: usize = 64;

/// The length limit of an app password's name.
pub const APP_PASSWORD_NAME_BYTES_MAX: usize = 64;

/// An account's credentials.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Credentials {
    /// The password's hash, in the PHC string format.
    pub password: Option<String>,
    /// App passwords by name.
    pub app_passwords: BTreeMap<String, AppPassword>,
    /// Open sessions.
    pub sessions: BTreeMap<SessionId, Session>,
}

/// An app password. It is shown once and stored only as a digest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AppPassword {
    /// The key of the digest.
    pub salt: [u8; 16],
    /// The keyed digest of the password.
    pub digest: [u8; 32],
    /// Whether it has privileged access.
    pub privileged: bool,
    /// The creation time.
    pub created: Micros,
}

/// A change of an account's credentials.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// Sets the password hash and ends all sessions.
    Password(String),
    /// Adds an app password. Ignored if the name exists or the limit is reached.
    AppPasswordCreated(String, AppPassword),
    /// Revokes an app password and ends its sessions.
    AppPasswordRevoked(String),
    /// A login.
    SessionOpened {
        /// The session ID.
        id: SessionId,
        /// The password used.
        grant: Grant,
        /// The login time.
        at: Micros,
    },
    /// A refresh token was exchanged for the next one. Ignored if it already had been.
    SessionRotated {
        /// The session ID.
        id: SessionId,
        /// The generation exchanged.
        from: u32,
        /// The rotation time.
        at: Micros,
    },
    /// A logout.
    SessionClosed(SessionId),
    /// Replaces the grant of an open session.
    SessionRegranted(SessionId, Grant),
}

impl Credentials {
    /// Applies a change.
    pub fn apply(&mut self, change: &Change) {
        match change {
            Change::Password(hash) => {
                self.password = Some(hash.clone());
                self.sessions.clear();
            }
            Change::AppPasswordCreated(name, password) => {
                if self.app_passwords.len() < APP_PASSWORDS_MAX {
                    self.app_passwords.entry(name.clone()).or_insert_with(|| password.clone());
                }
            }
            Change::AppPasswordRevoked(name) => {
                self.app_passwords.remove(name);
                self.sessions.retain(|_, session| session.grant.app_password() != Some(name));
            }
            Change::SessionOpened { id, grant, at } => {
                self.purge(*at);
                if self.sessions.len() >= SESSIONS_MAX {
                    self.evict_least_recently_refreshed();
                }
                self.sessions.insert(*id, Session::opened(grant.clone(), *at));
            }
            Change::SessionRotated { id, from, at } => {
                self.purge(*at);
                if let Some(session) = self.sessions.get_mut(id) {
                    session.rotate(*from, *at);
                }
            }
            Change::SessionClosed(id) => {
                self.sessions.remove(id);
            }
            Change::SessionRegranted(id, grant) => {
                if let Some(session) = self.sessions.get_mut(id) {
                    session.grant = grant.clone();
                }
            }
        }
    }

    /// Ends the OAuth sessions, and revokes the refresh tokens of the others.
    pub(crate) fn revoke_refresh_tokens(&mut self, at: Micros) {
        self.sessions.retain(|_, session| !matches!(session.grant, Grant::OAuth(_)));
        for session in self.sessions.values_mut() {
            session.revoke_refresh_tokens(at);
        }
    }

    /// Forgets sessions whose newest refresh token has expired.
    fn purge(&mut self, now: Micros) {
        self.sessions.retain(|_, session| !session.expired(now));
    }

    fn evict_least_recently_refreshed(&mut self) {
        let least_recent = self.sessions.iter().min_by_key(|(_, session)| session.newest().at).map(|(id, _)| *id);
        if let Some(id) = least_recent {
            self.sessions.remove(&id);
        }
    }

    /// Decides how to respond to a refresh token.
    /// # Errors
    /// [`GraceOver`] if the session has ended or the token's grace period is over.
    pub fn refresh(&self, id: SessionId, generation: u32, now: Micros) -> Result<Refresh, GraceOver> {
        self.sessions.get(&id).ok_or(GraceOver)?.refresh(generation, now)
    }

    pub(crate) fn encode(&self, out: &mut Writer) {
        out.option(self.password.as_ref(), |out, hash| {
            out.bytes(hash.as_bytes());
        });
        out.u32(self.app_passwords.len() as u32);
        for (name, password) in &self.app_passwords {
            password.encode(out.bytes(name.as_bytes()));
        }
        out.u32(self.sessions.len() as u32);
        for (id, session) in &self.sessions {
            session.encode(out.raw(&id.0));
        }
    }

    pub(crate) fn decode(input: &mut Reader) -> Result<Self, DecodeError> {
        let mut credentials = Self { password: input.option(Reader::string)?, ..Self::default() };
        for _ in 0..input.u32()? {
            if credentials.app_passwords.insert(input.string()?, AppPassword::decode(input)?).is_some() {
                return Err(DecodeError::Invalid("app password"));
            }
        }
        for _ in 0..input.u32()? {
            if credentials.sessions.insert(SessionId(input.array()?), Session::decode(input)?).is_some() {
                return Err(DecodeError::Invalid("session"));
            }
        }
        Ok(credentials)
    }
}

impl AppPassword {
    fn encode(&self, out: &mut Writer) {
        out.raw(&self.salt).raw(&self.digest).bool(self.privileged).u64(self.created.0);
    }

    fn decode(input: &mut Reader) -> Result<Self, DecodeError> {
        let (salt, digest) = (input.array()?, input.array()?);
        Ok(Self { salt, digest, privileged: input.bool()?, created: Micros(input.u64()?) })
    }
}

impl Change {
    pub(crate) fn encode(&self, out: &mut Writer) {
        match self {
            Self::Password(hash) => {
                out.u8(1).bytes(hash.as_bytes());
            }
            Self::AppPasswordCreated(name, password) => password.encode(out.u8(2).bytes(name.as_bytes())),
            Self::AppPasswordRevoked(name) => {
                out.u8(3).bytes(name.as_bytes());
            }
            Self::SessionOpened { id, grant, at } => {
                grant.encode(out.u8(4).raw(&id.0));
                out.u64(at.0);
            }
            Self::SessionRotated { id, from, at } => {
                out.u8(5).raw(&id.0).u32(*from).u64(at.0);
            }
            Self::SessionClosed(id) => {
                out.u8(6).raw(&id.0);
            }
            Self::SessionRegranted(id, grant) => grant.encode(out.u8(7).raw(&id.0)),
        }
    }

    pub(crate) fn decode(input: &mut Reader) -> Result<Self, DecodeError> {
        Ok(match input.u8()? {
            1 => Self::Password(input.string()?),
            2 => Self::AppPasswordCreated(input.string()?, AppPassword::decode(input)?),
            3 => Self::AppPasswordRevoked(input.string()?),
            4 => {
                let (id, grant) = (SessionId(input.array()?), Grant::decode(input)?);
                Self::SessionOpened { id, grant, at: Micros(input.u64()?) }
            }
            5 => Self::SessionRotated { id: SessionId(input.array()?), from: input.u32()?, at: Micros(input.u64()?) },
            6 => Self::SessionClosed(SessionId(input.array()?)),
            7 => Self::SessionRegranted(SessionId(input.array()?), Grant::decode(input)?),
            _ => return Err(DecodeError::Invalid("change of credentials")),
        })
    }
}
