//! The expiry setting of a stream.

use highwater_base::Millis;
use serde::{Deserialize, Serialize};

/// When a stream ends by itself. Compared as a whole when a create meets an existing stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Expiry {
    /// `Stream-TTL`: so long after it was last read or written.
    Sliding {
        /// The window, in seconds.
        ttl_s: u64,
    },
    /// `Stream-Expires-At`: at a time that never moves.
    At(Millis),
}
