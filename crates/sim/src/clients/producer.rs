//! A simulated stream client whose appends carry a producer key (ID, epoch and sequence number), so that it can retry
//! them safely. Several may share a producer ID and fence each other.

use crate::message::{ClientRequest, Reply, WriteId};
use crate::ops::{self, Draft};
use crate::oracle::register::Key;
use highwater_base::{Incarnation, Random};
use highwater_client::{Outcome, ProducerRejection, Written};

/// A client that appends to one stream, and retries each write until its outcome is known.
#[derive(Debug)]
pub struct Producer {
    /// Its stream.
    pub path: String,
    /// Its producer id.
    pub id: String,
    incarnation: Option<Incarnation>,
    epoch: u64,
    /// The last sequence number known to be applied; `None` before the epoch is claimed.
    seq: Option<u64>,
    /// The write whose outcome is not known yet.
    pending: Option<(WriteId, u64)>,
    /// A request to look up or create the stream is in flight.
    lookup_in_flight: bool,
}

impl Producer {
    /// A producer that has done nothing.
    #[must_use]
    pub fn new(path: String, id: String) -> Self {
        Self { path, id, incarnation: None, epoch: 0, seq: None, pending: None, lookup_in_flight: false }
    }

    /// Whether the outcome of every write is known.
    #[must_use]
    pub fn is_done(&self) -> bool {
        self.pending.is_none()
    }

    /// The next request: a retry of the pending write, or a new one.
    pub fn act(&mut self, quiet: bool, context: &mut Draft<'_>) -> Option<ClientRequest> {
        if !quiet && context.random.below(60) == 0 {
            // Simulate a restart, which forgets everything except the epoch.
            self.seq = None;
            self.pending = None;
        }
        if let Some((write, _)) = self.pending {
            return context.attempt(write);
        }
        if quiet {
            return None;
        }
        let Some(incarnation) = self.incarnation else {
            self.lookup_in_flight = true;
            let creates = context.random.below(2) == 0;
            return Some(if creates { ops::create(context, &self.path) } else { ops::head(&self.path) });
        };
        let (epoch, seq) = match self.seq {
            Some(seq) => (self.epoch, seq + 1),
            None => (self.epoch + 1 + context.random.below(2), 0),
        };
        self.epoch = epoch;
        let key = Key { producer: self.id.clone(), epoch, seq };
        let write = ops::keyed(context, &self.path, incarnation, key);
        self.pending = Some((write, seq));
        context.attempt(write)
    }

    /// Takes the reply to its request.
    pub fn answered(&mut self, reply: &Reply) {
        match reply {
            Reply::Head(head) => {
                self.lookup_in_flight = false;
                if let Outcome::Done(head) = &head.answer.outcome {
                    self.incarnation = (!head.closed).then_some(head.incarnation);
                }
            }
            Reply::Written(answer) if self.lookup_in_flight => {
                self.lookup_in_flight = false;
                if let Outcome::Done(Written::Incarnation(incarnation)) = &answer.outcome {
                    self.incarnation = Some(*incarnation);
                }
            }
            Reply::Written(answer) => self.written(&answer.outcome),
            Reply::Read(_) | Reply::Told { .. } => {}
        }
    }

    fn written(&mut self, outcome: &Outcome<Written>) {
        let Some((_, seq)) = self.pending else { return };
        match outcome {
            Outcome::Done(_) => (self.seq, self.pending) = (Some(seq), None),
            Outcome::Unknown | Outcome::Redirected => {}
            Outcome::Refused(rejection) => match rejection.producer {
                Some(
                    ProducerRejection::EpochClosed { epoch, .. }
                    | ProducerRejection::StaleEpoch { epoch }
                    | ProducerRejection::KeyConflict { epoch }
                    | ProducerRejection::Expired { epoch },
                ) => {
                    self.epoch = self.epoch.max(epoch);
                    self.seq = None;
                    self.pending = None;
                }
                Some(_) => (self.seq, self.pending) = (None, None),
                // A temporary rejection: retry the same write.
                None if rejection.status >= 429 || rejection.status == 408 => {}
                None => {
                    // The stream was deleted, closed or replaced.
                    self.incarnation = None;
                    self.seq = None;
                    self.pending = None;
                    self.epoch = 0;
                }
            },
        }
    }
}
