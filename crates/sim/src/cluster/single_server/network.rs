//! The network between the single server and its clients, which drops, delays, reorders, duplicates and partitions. The fault
//! rates come from `Swarm`, the run's random configuration.

use crate::message::{ClientRequest, Party};
use crate::swarm::{Swarm, chance};
use highwater_base::Random;
use highwater_base::random::SplitMix;
use std::collections::BTreeMap;

/// The request timeout in milliseconds.
pub const TIMEOUT_MS: u64 = 10_000;
/// The longest delay of a slow message, in milliseconds. It exceeds the request timeout.
const SLOW_MS: u64 = 25_000;

/// How the reply to one copy of a request is delivered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplyDelivery {
    /// Unchanged.
    Plain,
    /// Not at all: the proxy has abandoned this copy.
    Never,
    /// Only a success is forwarded, as the protocol requires of a proxy that has retried. Anything else becomes a
    /// timeout.
    SuccessOnly,
}

/// One copy of a request in flight.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Copy {
    /// Milliseconds until it arrives.
    pub delay_ms: u64,
    /// How the response is delivered.
    pub returns: ReplyDelivery,
}

/// The network's state.
#[derive(Debug, Default)]
pub struct Network {
    cut_until: BTreeMap<Party, u64>,
    healed: bool,
}

impl Network {
    /// Partitions a party from the server until `until_ms`.
    pub fn cut(&mut self, party: Party, until_ms: u64) {
        self.cut_until.insert(party, until_ms);
    }

    /// Stops all network faults.
    pub fn heal(&mut self) {
        self.cut_until.clear();
        self.healed = true;
    }

    fn is_cut(&self, party: Party, now_ms: u64) -> bool {
        self.cut_until.get(&party).is_some_and(|until| now_ms < *until)
    }

    fn delay(&self, swarm: &Swarm, random: &mut SplitMix) -> u64 {
        if !self.healed && chance(random, swarm.slow) {
            return random.below(SLOW_MS);
        }
        random.below(swarm.latency_ms + 1)
    }

    /// Decides which copies of a request arrive, and when.
    pub fn request(
        &self,
        request: &ClientRequest,
        from: Party,
        now_ms: u64,
        swarm: &Swarm,
        random: &mut SplitMix,
    ) -> Vec<Copy> {
        let delay_ms = self.delay(swarm, random);
        if self.healed {
            return vec![Copy { delay_ms, returns: ReplyDelivery::Plain }];
        }
        if self.is_cut(from, now_ms) || chance(random, swarm.lose_request) {
            return Vec::new();
        }
        if request.repeatable() && chance(random, swarm.duplicate) {
            let again_ms = self.delay(swarm, random);
            return vec![
                Copy { delay_ms, returns: ReplyDelivery::Never },
                Copy { delay_ms: again_ms, returns: ReplyDelivery::SuccessOnly },
            ];
        }
        vec![Copy { delay_ms, returns: ReplyDelivery::Plain }]
    }

    /// Milliseconds until a response arrives; `None` if it is lost.
    pub fn answer(&self, to: Party, now_ms: u64, swarm: &Swarm, random: &mut SplitMix) -> Option<u64> {
        let delay_ms = self.delay(swarm, random);
        let lost = !self.healed && (self.is_cut(to, now_ms) || chance(random, swarm.lose_answer));
        (!lost).then_some(delay_ms)
    }
}
