//! Position tokens, with which a reader on one machine waits for a commit of another.

use crate::local::engine::Engine;
use highwater_base::planted::{Bug, active};
use std::fmt;

/// Two 64-bit numbers in hexadecimal, and a hyphen.
const TOKEN_BYTES_MAX: usize = 33;

/// A commit in one history of one stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Position {
    incarnation: u64,
    commit: u64,
}

impl Position {
    /// The database's last commit that the stream has. The next owner could reuse the number of a later one.
    #[must_use]
    pub fn of(engine: &Engine) -> Self {
        // Read first, because a standby may take over and commit at any time.
        let visible = engine.visible_lsn();
        let is_from_stream = engine.is_standby() || active(Bug::PositionOfUnsent);
        let meta = engine.meta();
        let commit = if is_from_stream { visible } else { meta.acknowledged_lsn };
        Self { incarnation: meta.binding.incarnation.get(), commit }
    }

    /// Reads a token, which is untrusted input. `None` if it is malformed.
    #[must_use]
    pub fn parse(token: &str) -> Option<Self> {
        if token.len() > TOKEN_BYTES_MAX {
            return None;
        }
        let (incarnation, commit) = token.split_once('-')?;
        let number = |text| u64::from_str_radix(text, 16).ok();
        Some(Self { incarnation: number(incarnation)?, commit: number(commit)? })
    }

    /// The commit's number.
    #[must_use]
    pub fn commit(self) -> u64 {
        self.commit
    }

    /// Whether a transaction that begins now sees the commit.
    #[must_use]
    pub fn is_reached(self, engine: &Engine) -> bool {
        let local = Self::of(engine);
        local.incarnation == self.incarnation && local.commit >= self.commit
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}-{:x}", self.incarnation, self.commit)
    }
}
