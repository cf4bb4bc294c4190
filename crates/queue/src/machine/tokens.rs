//! Issues and verifies lease tokens, and remembers receive IDs, which make a receive idempotent. Both are lost when the
//! primary changes.
//!
//! Tokens are signed, so an acked one needs no memory: a genuine token was acked unless it is current or *void* (its
//! delivery ended without an ack).

use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Void tokens, and receive IDs, that a spool remembers.
const VOID_MAX: usize = 200_000;
const RECEIVES_MAX: usize = 20_000;

/// What a receive with a receive ID returned.
#[derive(Debug, Clone)]
pub(super) struct EarlierReceive {
    pub delivered: Vec<DeliveryId>,
    /// Monotonic times: of the receive, and of the end that it gave its leases.
    pub at: u64,
    pub lease_end: u64,
}

/// A message ID and the number of one of its deliveries.
pub(super) type DeliveryId = (u64, u64);

#[derive(Debug, Default)]
pub(super) struct Tokens {
    key: [u8; 32],
    last_delivery: u64,
    void: BTreeSet<u64>,
    /// Deliveries up to here may have been forgotten from `void`.
    forgotten: u64,
    /// For each queue that moved here, the tokens that the other spool had issued.
    adopted: BTreeMap<u64, BTreeMap<String, DeliveryId>>,
    /// What each queue's recent receive IDs returned.
    receives: BTreeMap<(u64, String), EarlierReceive>,
    receives_by_age: VecDeque<(u64, String)>,
}

impl Tokens {
    /// Invalidates every token. Delivery numbers go on, since leases of the last epoch may not be dropped yet.
    pub fn reset(&mut self, key: [u8; 32]) {
        *self = Self { key, last_delivery: self.last_delivery, ..Self::default() };
    }

    /// Treats every delivery so far as void once it is no longer current.
    pub fn forget_acks(&mut self) {
        self.forgotten = self.last_delivery;
    }

    pub fn next_delivery(&mut self) -> u64 {
        self.last_delivery += 1;
        self.last_delivery
    }

    fn signature(&self, queue: u64, (id, delivery): DeliveryId) -> u128 {
        let hash = blake3::keyed_hash(&self.key, [queue, id, delivery].map(u64::to_le_bytes).as_flattened());
        u128::from_le_bytes(hash.as_bytes().as_chunks().0[0])
    }

    pub fn sign(&self, queue: u64, (id, delivery): DeliveryId) -> String {
        format!("{id:x}-{delivery:x}-{:032x}", self.signature(queue, (id, delivery)))
    }

    /// The contents of a valid token.
    pub fn verify(&self, queue: u64, token: &str) -> Option<DeliveryId> {
        let token = crate::retake::without_claim(token.trim());
        if let Some(delivered) = self.adopted.get(&queue).and_then(|adopted| adopted.get(token)) {
            return Some(*delivered);
        }
        let mut parts = token.splitn(3, '-');
        let id = u64::from_str_radix(parts.next()?, 16).ok()?;
        let delivery = u64::from_str_radix(parts.next()?, 16).ok()?;
        let signature = u128::from_str_radix(parts.next()?, 16).ok()?;
        (signature == self.signature(queue, (id, delivery))).then_some((id, delivery))
    }

    /// The tokens that a queue adopted, by what they stand for.
    pub fn adopted_by(&self, queue: u64) -> BTreeMap<DeliveryId, &String> {
        let adopted = self.adopted.get(&queue).into_iter().flatten();
        adopted.map(|(token, delivered)| (*delivered, token)).collect()
    }

    pub fn adopt(&mut self, queue: u64, token: String, delivered: DeliveryId) {
        self.adopted.entry(queue).or_default().insert(token, delivered);
    }

    pub fn forget_queue(&mut self, queue: u64) {
        self.adopted.remove(&queue);
    }

    /// Notes that a delivery ended without an ack.
    pub fn void(&mut self, delivery: u64) {
        self.void.insert(delivery);
        if self.void.len() > VOID_MAX
            && let Some(oldest) = self.void.pop_first()
        {
            self.forgotten = self.forgotten.max(oldest);
        }
    }

    /// Whether a delivery that is no longer current is known to have ended with an ack.
    pub fn was_acked(&self, delivery: u64) -> bool {
        delivery > self.forgotten && !self.void.contains(&delivery)
    }

    pub fn earlier_receive(&self, queue: u64, receive_id: &str) -> Option<EarlierReceive> {
        self.receives.get(&(queue, receive_id.to_owned())).cloned()
    }

    pub fn remember_receive(&mut self, queue: u64, receive_id: &str, receive: EarlierReceive) {
        let name = (queue, receive_id.to_owned());
        let is_new = self.receives.insert(name.clone(), receive).is_none();
        if is_new {
            self.receives_by_age.push_back(name);
        }
        if self.receives.len() > RECEIVES_MAX
            && let Some(oldest) = self.receives_by_age.pop_front()
        {
            self.receives.remove(&oldest);
        }
    }
}
