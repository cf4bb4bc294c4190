//! Builds and applies a send of messages from a backup that have failed before.

use super::Machine;
use crate::api::{Delivery, Response};
use crate::details::Detail;
use crate::error::Error;
use crate::message::{Batch, Item};
use crate::restored::Failures;

/// In `Detail::failed_in`, a source queue that is known only by its name. A message is then never dead, even in a
/// queue with that name, and a redrive looks the name up.
const BY_NAME: u64 = 0;

impl Failures {
    /// Those of a stored message.
    #[must_use]
    pub fn of(message: &Delivery) -> Self {
        Self { attempts: message.attempts, reason: message.reason.clone(), source: message.failure.as_deref().cloned() }
    }
}

impl Batch {
    /// Gives each message, in order, its failures. Unless none has any, the batch then needs format version 6.
    /// # Panics
    /// If there are not as many as messages.
    pub fn set_failures(&mut self, failures: Vec<Failures>) {
        assert_eq!(failures.len(), self.items.len(), "each message has its failures");
        if failures.iter().any(|failures| *failures != Failures::default()) {
            self.failures = failures;
        }
    }
}

impl Machine {
    /// As [`Self::send`], and gives each new message its failures in the same step.
    pub(super) fn restore(
        &mut self,
        number: u64,
        items: Vec<Item>,
        failures: Vec<Failures>,
        payload_bytes: u32,
    ) -> Result<Response, Error> {
        let response = self.send(number, items, payload_bytes)?;
        let Response::Sent(sent) = &response else { unreachable!("a send returns IDs") };
        for (&(id, is_duplicate), failures) in sent.iter().zip(failures) {
            if is_duplicate || failures == Failures::default() {
                continue;
            }
            let Failures { attempts, reason, source } = failures;
            let sent = self.detail_in(number, id).expect("it has just been stored");
            let failed_in = source.as_ref().map(|_| BY_NAME);
            let failure = source.map(Box::new);
            self.set_state(id, Some(Detail { attempts, reason: reason.map(Box::from), failed_in, failure, ..sent }));
        }
        Ok(response)
    }
}
