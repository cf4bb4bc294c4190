//! Builds the random requests that the simulator's clients send, one kind per file. Each write is registered, with its
//! intended effect, in the oracle (the model of the expected state), which checks replies and streams against it.
//!
//! A *raw* stream holds arbitrary bytes rather than a database.

mod append;
mod close;
mod commit;
mod control;
mod create;
mod delete;
mod discard;
mod head;
mod keyed;
mod publish;
mod read;
mod retain;
mod snapshot;
mod stage;

pub use append::append;
pub use close::close;
pub use commit::commit;
pub use control::control;
pub use create::create;
pub use delete::delete;
pub use discard::discard;
pub use head::head;
pub use keyed::keyed;
pub use publish::publish;
pub use read::read;
pub use retain::retain;
pub use snapshot::snapshot;
pub use stage::stage;

use crate::message::WriteId;
use crate::oracle::Oracle;
use crate::oracle::register::body;
use bytes::Bytes;
use highwater_base::random::SplitMix;
use highwater_base::{Millis, Random};

/// The content type of every raw stream.
const CONTENT_TYPE: &str = "application/octet-stream";

/// The context in which a request is built (drafted): the oracle, the random number generator and the run's limits.
pub struct Draft<'a> {
    /// The oracle, which supplies the known state of each stream and records each new write.
    pub oracle: &'a mut Oracle,
    /// The random number generator.
    pub random: &'a mut SplitMix,
    /// Bytes of the largest body.
    pub body_bytes_max: u64,
    /// Whether some streams have an expiry.
    pub expires: bool,
    /// The wall clock.
    pub wall: Millis,
}

impl Draft<'_> {
    /// The ID of the next write to be registered, and a body of random length that contains that ID.
    fn random_body(&mut self) -> (WriteId, Bytes) {
        let id = self.oracle.register.next();
        let bytes = if self.random.below(8) == 0 { self.body_bytes_max } else { self.body_bytes_max.min(200) };
        (id, body(id, self.random.below(bytes) as usize))
    }
}
