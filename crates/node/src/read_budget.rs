//! Limits the memory held by unsent read responses, with a fair share per client.
//!
//! Memory is reserved before bytes are fetched. Otherwise concurrent readers would each hold their bytes while waiting
//! for the budget. The reservation travels with the bytes and is released when the last reference is dropped.
//!
//! A client that already holds memory gets more only while three times its new total is free (the dynamic thresholds of
//! Choudhury and Hahne, with a factor of a third). So one client holds at most a quarter of the budget, the next a
//! quarter of the rest, and sixteen leave a hundredth. A client that holds nothing may take whatever is free.

use bytes::Bytes;
use highwater_base::Lock as _;
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::oneshot;

/// Reservations are counted in whole kibibytes.
const UNIT_BYTES: u64 = 1 << 10;

/// Responses up to this size need no reservation. Most live reads are smaller, and all connections together can hold
/// only 64 MiB of them, so accounting is not worth its cost.
const UNMETERED_BYTES_MAX: u64 = 4 << 10;

/// The multiple of its own usage that a client must leave free.
const FREE_FACTOR: u64 = 3;

/// The client that a reservation is charged to, identified by key or address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClientId(u64);

impl ClientId {
    /// For shared and internal reads, which have no per-client quota.
    pub const UNMETERED: Self = Self(0);

    #[doc(hidden)]
    pub const NOBODY: Self = Self::UNMETERED;

    /// The client with this number, such as a hash of its key or address.
    #[must_use]
    pub fn numbered(number: u64) -> Self {
        Self(number.max(1))
    }
}

/// The memory budget for read responses. Clones share it.
#[derive(Debug, Clone)]
pub struct ReadBudget {
    inner: Arc<Inner>,
    wait: Duration,
}

#[derive(Debug)]
struct Inner {
    capacity: u64,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    free: u64,
    /// Units held by each client that holds any.
    held: BTreeMap<ClientId, u64>,
    /// Waiters in arrival order.
    queue: VecDeque<Waiting>,
}

#[derive(Debug)]
struct Waiting {
    client: ClientId,
    units: u64,
    sender: oneshot::Sender<Reservation>,
}

/// The reservation for one response, released on drop.
#[derive(Debug)]
pub struct Reservation {
    /// `None` for a response that needs no reservation.
    owner: Option<(Arc<Inner>, ClientId)>,
    units: u64,
}

impl State {
    /// Whether `units` more would exceed the client's fair share.
    fn exceeds_share(&self, client: ClientId, units: u64) -> bool {
        self.held.get(&client).is_some_and(|held| (held + units).saturating_mul(FREE_FACTOR) > self.free)
    }

    fn take(&mut self, client: ClientId, units: u64) {
        self.free -= units;
        if client != ClientId::UNMETERED {
            *self.held.entry(client).or_default() += units;
        }
    }

    fn release(&mut self, client: ClientId, units: u64) {
        self.free += units;
        if let Some(held) = self.held.get_mut(&client) {
            *held -= units;
            if *held == 0 {
                self.held.remove(&client);
            }
        }
    }

    /// Dequeues the waiters that fit now. Skips those over their share, but stops at one that only lacks space, so that
    /// large responses do not starve.
    fn dequeue_granted(&mut self) -> Vec<Waiting> {
        let mut granted = Vec::new();
        let mut at = 0;
        while let Some(Waiting { client, units, sender }) = self.queue.get(at) {
            let client = *client;
            let units = *units;
            if sender.is_closed() {
                self.queue.remove(at);
            } else if self.exceeds_share(client, units) {
                at += 1;
            } else if units > self.free {
                break;
            } else if let Some(waiting) = self.queue.remove(at) {
                self.take(client, units);
                granted.push(waiting);
            }
        }
        granted
    }
}

impl Inner {
    fn state(&self) -> MutexGuard<'_, State> {
        // Nothing panics while it holds the lock.
        self.state.locked()
    }

    /// Joins the end of the queue.
    fn queue(self: &Arc<Self>, client: ClientId, units: u64) -> oneshot::Receiver<Reservation> {
        let (sender, receiver) = oneshot::channel();
        let mut state = self.state();
        state.queue.push_back(Waiting { client, units, sender });
        let granted = state.dequeue_granted();
        drop(state);
        self.grant(granted);
        receiver
    }

    /// Sends reservations to dequeued waiters.
    fn grant(self: &Arc<Self>, granted: Vec<Waiting>) {
        for Waiting { client, units, sender } in granted {
            // If the waiter has gone, dropping its reservation serves the next one.
            drop(sender.send(Reservation { owner: Some((self.clone(), client)), units }));
        }
    }

    fn release(self: &Arc<Self>, client: ClientId, units: u64) {
        let mut state = self.state();
        state.release(client, units);
        let granted = state.dequeue_granted();
        drop(state);
        self.grant(granted);
    }
}

impl ReadBudget {
    /// A budget of `bytes`, with a limit on how long a read waits for it.
    #[must_use]
    pub fn new(bytes: u64, wait_ms_max: u64) -> Self {
        let capacity = bytes.div_ceil(UNIT_BYTES);
        let state = State { free: capacity, held: BTreeMap::new(), queue: VecDeque::new() };
        let inner = Arc::new(Inner { capacity, state: Mutex::new(state) });
        Self { inner, wait: Duration::from_millis(wait_ms_max) }
    }

    /// Reserves `bytes`, or returns `None` after the timeout. A request larger than the budget reserves all of it.
    pub async fn wait(&self, bytes: u64, client: ClientId) -> Option<Reservation> {
        if bytes <= UNMETERED_BYTES_MAX {
            return Some(Reservation { owner: None, units: 0 });
        }
        let units = bytes.div_ceil(UNIT_BYTES).min(self.inner.capacity);
        tokio::time::timeout(self.wait, self.inner.queue(client, units)).await.ok()?.ok()
    }

    /// Reserves `bytes` if they are free now and no other read is waiting.
    pub fn take_now(&self, bytes: u64, client: ClientId) -> Option<Reservation> {
        if bytes <= UNMETERED_BYTES_MAX {
            return Some(Reservation { owner: None, units: 0 });
        }
        let units = bytes.div_ceil(UNIT_BYTES).min(self.inner.capacity);
        let mut state = self.inner.state();
        state.queue.retain(|waiting| !waiting.sender.is_closed());
        if !state.queue.is_empty() || units > state.free || state.exceeds_share(client, units) {
            return None;
        }
        state.take(client, units);
        Some(Reservation { owner: Some((self.inner.clone(), client)), units })
    }

    /// Bytes that are held.
    #[must_use]
    pub fn held(&self) -> u64 {
        (self.inner.capacity - self.inner.state().free) * UNIT_BYTES
    }
}

impl Reservation {
    /// Attaches the reservation to `bytes`, and releases any excess.
    #[must_use]
    pub fn around(mut self, bytes: Bytes) -> Bytes {
        let Some((inner, client)) = &self.owner else { return bytes };
        let kept = (bytes.len() as u64).div_ceil(UNIT_BYTES).min(self.units);
        let excess = self.units - kept;
        if excess > 0 {
            self.units = kept;
            inner.release(*client, excess);
        }
        if kept == 0 { bytes } else { Bytes::from_owner(ReservedBytes { bytes, _reservation: self }) }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        if let Some((inner, client)) = self.owner.take().filter(|_| self.units > 0) {
            inner.release(client, self.units);
        }
    }
}

/// Bytes with their reservation.
struct ReservedBytes {
    bytes: Bytes,
    _reservation: Reservation,
}

impl AsRef<[u8]> for ReservedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

// Hidden aliases keep released names working.
#[doc(hidden)]
pub use self::ClientId as Asker;
#[doc(hidden)]
pub use self::ReadBudget as Rooms;
#[doc(hidden)]
pub use self::Reservation as Room;

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::poll_fn;
    use std::pin::pin;
    use std::task::Poll;

    const ONE: ClientId = ClientId(1);
    const TWO: ClientId = ClientId(2);

    #[tokio::test]
    async fn reservation_lasts_until_the_last_slice_is_dropped() {
        let budget = ReadBudget::new(100 << 10, 20);
        let reservation = budget.wait(80 << 10, ClientId::UNMETERED).await.expect("enough space");
        assert_eq!(budget.held(), 80 << 10, "memory should be reserved before the read");
        assert!(budget.wait(21 << 10, ClientId::UNMETERED).await.is_none(), "a second reservation does not fit");
        assert!(
            budget.wait(UNMETERED_BYTES_MAX, ClientId::UNMETERED).await.is_some(),
            "small responses should need no reservation"
        );
        let bytes = reservation.around(Bytes::from(vec![7; 50 << 10]));
        assert_eq!(budget.held(), 50 << 10, "the excess is released");
        let part = bytes.slice(10..20);
        drop(bytes);
        assert_eq!(budget.held(), 50 << 10, "a slice should keep the whole reservation");
        drop(part);
        assert_eq!(budget.held(), 0);
        let all = budget.wait(1 << 30, ONE).await.expect("an oversized request reserves the entire budget");
        assert_eq!(budget.held(), 100 << 10);
        drop(all.around(Bytes::new()));
        assert_eq!(budget.held(), 0);
    }

    /// One client's slow readers must not use up the budget and lock out other clients.
    #[tokio::test]
    async fn one_client_cannot_exhaust_the_budget() {
        let budget = ReadBudget::new(64 << 20, 1);
        let mut held = Vec::new();
        for number in 1..=20 {
            let client = ClientId(number);
            let mut own = 0;
            while let Some(reservation) = budget.take_now(8 << 10, client) {
                held.push(reservation);
                own += 8 << 10;
            }
            assert!(own > 0, "client {number} gets a reservation");
            assert!(budget.wait(8 << 10, client).await.is_none(), "the client should get no more than its share");
            if number == 1 {
                assert_eq!(own, 16 << 20, "a lone client should hold a quarter of the budget");
            }
        }
        assert!(
            budget.take_now(8 << 10, ClientId::UNMETERED).is_some(),
            "unmetered reads should have no per-client limit"
        );
        drop(held);
        assert_eq!(budget.held(), 0);
        assert!(budget.inner.state().held.is_empty());
    }

    #[tokio::test]
    async fn waiters_are_served_in_order_unless_over_client_quota() {
        let budget = ReadBudget::new(100 << 10, 60_000);
        let own = budget.take_now(40 << 10, ONE).expect("enough space");
        let rest = budget.take_now(20 << 10, ClientId::UNMETERED).expect("enough space");
        let mut greedy = pin!(budget.wait(30 << 10, ONE));
        let mut large = pin!(budget.wait(45 << 10, TWO));
        let mut small = pin!(budget.wait(5 << 10, ClientId(3)));
        let first = poll_fn(|cx| {
            assert!(greedy.as_mut().poll(cx).is_pending(), "a client over its quota should wait");
            assert!(large.as_mut().poll(cx).is_pending(), "45 KiB should not fit in the free 40 KiB");
            assert!(small.as_mut().poll(cx).is_pending(), "it queued after the large request");
            Poll::Ready(())
        });
        first.await;
        drop(rest);
        let large = large.await.expect("enough space");
        let small = small.await.expect("enough space");
        assert!(poll_fn(|cx| Poll::Ready(greedy.as_mut().poll(cx).is_pending())).await);
        drop((own, large, small));
        drop(greedy.await.expect("enough space"));
        assert_eq!(budget.held(), 0);
    }

    #[tokio::test]
    async fn cancelled_waiter_releases_its_reservation() {
        let budget = ReadBudget::new(100 << 10, 1);
        let all = budget.take_now(100 << 10, ClientId::UNMETERED).expect("enough space");
        assert!(budget.wait(50 << 10, ONE).await.is_none(), "the wait should time out");
        drop(all);
        assert_eq!(budget.held(), 0);
    }
}
