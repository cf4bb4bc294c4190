//! A session: one login and its chain of refresh tokens.

use crate::time::Micros;
use bytes::Bytes;
use highwater_base::codec::{DecodeError, Reader, Writer};
use std::collections::VecDeque;
use std::fmt;
use thiserror::Error;

/// The lifetime of a refresh token.
pub const REFRESH_SECONDS: u64 = 90 * 24 * 60 * 60;

/// How long a used refresh token still returns the same successor, for clients that lost the response.
pub const REFRESH_GRACE_SECONDS: u64 = 2 * 60 * 60;

/// The limit on retained generations per session, including the latest.
///
/// A normal client refreshes every two hours and needs two. One that refreshes constantly loses the grace period of its
/// oldest tokens and uses no more space.
pub const GENERATIONS_KEPT_MAX: usize = 16;

/// The generation of a session that cannot be refreshed. No token has it.
const REVOKED: u32 = u32::MAX;
/// How long such a session is kept, which is the lifetime of its last access token.
const REVOKED_SECONDS: u64 = 2 * 60 * 60;

/// A random session ID.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SessionId(pub [u8; 16]);

impl SessionId {
    /// Parses 32 lowercase hexadecimal digits.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let digits = text.as_bytes();
        if digits.len() != 32 || !digits.iter().all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f')) {
            return None;
        }
        u128::from_str_radix(text, 16).ok().map(|number| Self(number.to_be_bytes()))
    }
}

impl fmt::Display for SessionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", u128::from_be_bytes(self.0))
    }
}

impl fmt::Debug for SessionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The credential that opened a session, which determines its permissions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Grant {
    /// The account password, with full access.
    Full,
    /// An app password.
    AppPassword {
        /// Its name.
        name: String,
        /// Whether it has privileged access.
        privileged: bool,
    },
    /// The owner's consent to an OAuth client. The bytes describe the client, its key and its permissions.
    OAuth(Bytes),
}

impl Grant {
    /// The app password's name, if one was used.
    #[must_use]
    pub fn app_password(&self) -> Option<&String> {
        match self {
            Self::Full | Self::OAuth(_) => None,
            Self::AppPassword { name, .. } => Some(name),
        }
    }

    pub(super) fn encode(&self, out: &mut Writer) {
        match self {
            Self::Full => out.u8(0),
            Self::AppPassword { name, privileged } => out.u8(1).bytes(name.as_bytes()).bool(*privileged),
            Self::OAuth(details) => out.u8(2).bytes(details),
        };
    }

    pub(super) fn decode(input: &mut Reader) -> Result<Self, DecodeError> {
        Ok(match input.u8()? {
            0 => Self::Full,
            1 => Self::AppPassword { name: input.string()?, privileged: input.bool()? },
            // A slice would keep the whole WAL buffer in memory.
            2 => Self::OAuth(Bytes::copy_from_slice(&input.bytes()?)),
            _ => return Err(DecodeError::Invalid("grant")),
        })
    }
}

/// The session-specific contents of a refresh token.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Issued {
    /// The generation, starting at 1.
    pub generation: u32,
    /// The issue time.
    pub at: Micros,
}

/// The response to a valid refresh token.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Refresh {
    /// Issue the next generation.
    Rotates,
    /// The token was already used. Return the same successor again.
    Gave(Issued),
}

/// The refresh token is no longer valid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("the session ended, or this refresh token was replaced more than {} hours ago", REFRESH_GRACE_SECONDS / 3_600)]
pub struct GraceOver;

/// One login and its refresh tokens.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Session {
    /// The credential used to log in.
    pub grant: Grant,
    /// When it was opened.
    pub opened: Micros,
    /// Consecutive generations, oldest first. Never empty.
    issued: VecDeque<Issued>,
}

impl Session {
    pub(super) fn opened(grant: Grant, at: Micros) -> Self {
        Self { grant, opened: at, issued: VecDeque::from([Issued { generation: 1, at }]) }
    }

    /// The newest generation.
    #[must_use]
    pub fn newest(&self) -> Issued {
        // The fallback is unreachable: opening adds a generation, and decoding rejects a session without one.
        self.issued.back().copied().unwrap_or(Issued { generation: 0, at: Micros(0) })
    }

    /// The successor of a generation, if it is still retained.
    #[must_use]
    pub fn after(&self, generation: u32) -> Option<Issued> {
        self.issued.iter().find(|issued| issued.generation == generation.saturating_add(1)).copied()
    }

    /// Whether its newest refresh token has expired.
    #[must_use]
    pub fn expired(&self, now: Micros) -> bool {
        let Issued { generation, at } = self.newest();
        now >= at.plus_seconds(if generation == REVOKED { REVOKED_SECONDS } else { REFRESH_SECONDS })
    }

    /// Revokes every refresh token, including those of later generations.
    pub(super) fn revoke_refresh_tokens(&mut self, at: Micros) {
        self.issued = VecDeque::from([Issued { generation: REVOKED, at }]);
    }

    pub(super) fn refresh(&self, generation: u32, now: Micros) -> Result<Refresh, GraceOver> {
        if self.expired(now) {
            return Err(GraceOver);
        }
        if generation == self.newest().generation {
            return Ok(Refresh::Rotates);
        }
        let next = self.after(generation).ok_or(GraceOver)?;
        let good = now < next.at.plus_seconds(REFRESH_GRACE_SECONDS);
        if good { Ok(Refresh::Gave(next)) } else { Err(GraceOver) }
    }

    /// Of two concurrent rotations from the same generation, only the first takes effect.
    pub(super) fn rotate(&mut self, from: u32, at: Micros) {
        let newest = self.newest();
        if newest.generation != from {
            return;
        }
        // Keep issue times monotonic if the clock is set back.
        let at = at.max(newest.at);
        self.issued.push_back(Issued { generation: from.saturating_add(1), at });
        // A generation is retained for its predecessor's grace period.
        let over = |first: &Issued| at >= first.at.plus_seconds(REFRESH_GRACE_SECONDS);
        while self.issued.len() > GENERATIONS_KEPT_MAX || self.issued.len() > 1 && self.issued.front().is_some_and(over)
        {
            self.issued.pop_front();
        }
    }

    pub(super) fn encode(&self, out: &mut Writer) {
        self.grant.encode(out);
        out.u64(self.opened.0).u32(self.newest().generation).u32(self.issued.len() as u32);
        for issued in &self.issued {
            out.u64(issued.at.0);
        }
    }

    pub(super) fn decode(input: &mut Reader) -> Result<Self, DecodeError> {
        let (grant, opened) = (Grant::decode(input)?, Micros(input.u64()?));
        let (newest, count) = (input.u32()?, input.u32()?);
        if count == 0 || count > newest || count as usize > GENERATIONS_KEPT_MAX {
            return Err(DecodeError::Invalid("generations of a session"));
        }
        let mut issued = VecDeque::new();
        for generation in newest - count + 1..=newest {
            issued.push_back(Issued { generation, at: Micros(input.u64()?) });
        }
        Ok(Self { grant, opened, issued })
    }
}
