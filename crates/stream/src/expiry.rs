//! The expiry setting of a stream.

use highwater_base::Millis;
use serde::{Deserialize, Serialize};

/// When a stream expires. A create matches an existing stream only if this is equal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Expiry {
    /// `Stream-TTL`: this long after its last read or write.
    Sliding {
        /// The window, in seconds.
        ttl_s: u64,
    },
    /// `Stream-Expires-At`: at a fixed time.
    At(Millis),
}
