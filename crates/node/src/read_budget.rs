//! Limits the memory held by unsent read responses, with a fair share per client.
//!
//! Memory is reserved before bytes are fetched. Otherwise concurrent readers would each hold their bytes while waiting
//! for the budget. The reservation travels with the bytes and is released when the last reference is dropped.
//!
//! A client that already holds memory gets more only while three times its new total is free (the dynamic thresholds of
//! Choudhury and Hahne, with a factor of a third). So one client holds at most a quarter of the budget, the next a
//! quarter of the rest, and sixteen leave a hundredth. A client that holds nothing may take whatever is free.

use bytes::Bytes;
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::oneshot;

/// Reservations are counted in whole kibibytes.
const UNIT_BYTES: u64 = 1 << 10;

/// Responses up to this size need no reservation. Most live reads are smaller, and all connections together can hold
/// only 64 MiB of them, so accounting is not worth its cost.
const FREE_BYTES_MAX: u64 = 4 << 10;

/// The multiple of its own usage that a client must leave free.
const LEFT_FACTOR: u64 = 3;

/// The client that a reservation is charged to, identified by key or address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Asker(u64);

impl Asker {
    /// For shared and internal reads, which have no per-client quota.
    pub const NOBODY: Self = Self(0);

    /// The client with this number, such as a hash of its key or address.
    #[must_use]
    pub fn numbered(number: u64) -> Self {
        Self(number.max(1))
    }
}

/// The memory budget for read responses. Clones share it.
#[derive(Debug, Clone)]
pub struct Rooms {
    inner: Arc<Inner>,
    wait: Duration,
}

#[derive(Debug)]
struct Inner {
    all: u64,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    free: u64,
    /// Units held by each client that holds any.
    held: BTreeMap<Asker, u64>,
    /// Waiters in arrival order.
    queue: VecDeque<Waiting>,
}

#[derive(Debug)]
struct Waiting {
    asker: Asker,
    units: u64,
    sender: oneshot::Sender<Room>,
}

/// The reservation for one response, released on drop.
#[derive(Debug)]
pub struct Room {
    /// `None` for a response that needs no reservation.
    of: Option<(Arc<Inner>, Asker)>,
    units: u64,
}

impl State {
    /// Whether `units` more would exceed the client's fair share.
    fn has_enough(&self, asker: Asker, units: u64) -> bool {
        self.held.get(&asker).is_some_and(|held| (held + units).saturating_mul(LEFT_FACTOR) > self.free)
    }

    fn take(&mut self, asker: Asker, units: u64) {
        self.free -= units;
        if asker != Asker::NOBODY {
            *self.held.entry(asker).or_default() += units;
        }
    }

    fn give(&mut self, asker: Asker, units: u64) {
        self.free += units;
        if let Some(held) = self.held.get_mut(&asker) {
            *held -= units;
            if *held == 0 {
                self.held.remove(&asker);
            }
        }
    }

    /// Dequeues the waiters that fit now. Skips those over their share, but stops at one that only lacks space, so that
    /// large responses do not starve.
    fn served(&mut self) -> Vec<Waiting> {
        let mut served = Vec::new();
        let mut at = 0;
        while let Some(Waiting { asker, units, sender }) = self.queue.get(at) {
            let asker = *asker;
            let units = *units;
            if sender.is_closed() {
                self.queue.remove(at);
            } else if self.has_enough(asker, units) {
                at += 1;
            } else if units > self.free {
                break;
            } else if let Some(waiting) = self.queue.remove(at) {
                self.take(asker, units);
                served.push(waiting);
            }
        }
        served
    }
}

impl Inner {
    fn state(&self) -> MutexGuard<'_, State> {
        // Nothing panics while it holds the lock.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Joins the end of the queue.
    fn queue(self: &Arc<Self>, asker: Asker, units: u64) -> oneshot::Receiver<Room> {
        let (sender, receiver) = oneshot::channel();
        let mut state = self.state();
        state.queue.push_back(Waiting { asker, units, sender });
        let served = state.served();
        drop(state);
        self.serve(served);
        receiver
    }

    /// Sends reservations to dequeued waiters.
    fn serve(self: &Arc<Self>, served: Vec<Waiting>) {
        for Waiting { asker, units, sender } in served {
            // If the waiter has gone, dropping its reservation serves the next one.
            drop(sender.send(Room { of: Some((self.clone(), asker)), units }));
        }
    }

    fn give(self: &Arc<Self>, asker: Asker, units: u64) {
        let mut state = self.state();
        state.give(asker, units);
        let served = state.served();
        drop(state);
        self.serve(served);
    }
}

impl Rooms {
    /// A budget of `bytes`, with a limit on how long a read waits for it.
    #[must_use]
    pub fn new(bytes: u64, wait_ms_max: u64) -> Self {
        let all = bytes.div_ceil(UNIT_BYTES);
        let state = State { free: all, held: BTreeMap::new(), queue: VecDeque::new() };
        let inner = Arc::new(Inner { all, state: Mutex::new(state) });
        Self { inner, wait: Duration::from_millis(wait_ms_max) }
    }

    /// Reserves `bytes`, or returns `None` after the timeout. A request larger than the budget reserves all of it.
    pub async fn wait(&self, bytes: u64, asker: Asker) -> Option<Room> {
        if bytes <= FREE_BYTES_MAX {
            return Some(Room { of: None, units: 0 });
        }
        let units = bytes.div_ceil(UNIT_BYTES).min(self.inner.all);
        tokio::time::timeout(self.wait, self.inner.queue(asker, units)).await.ok()?.ok()
    }

    /// Reserves `bytes` if they are free now and no other read is waiting.
    pub fn take_now(&self, bytes: u64, asker: Asker) -> Option<Room> {
        if bytes <= FREE_BYTES_MAX {
            return Some(Room { of: None, units: 0 });
        }
        let units = bytes.div_ceil(UNIT_BYTES).min(self.inner.all);
        let mut state = self.inner.state();
        state.queue.retain(|waiting| !waiting.sender.is_closed());
        if !state.queue.is_empty() || units > state.free || state.has_enough(asker, units) {
            return None;
        }
        state.take(asker, units);
        Some(Room { of: Some((self.inner.clone(), asker)), units })
    }

    /// Bytes that are held.
    #[must_use]
    pub fn held(&self) -> u64 {
        (self.inner.all - self.inner.state().free) * UNIT_BYTES
    }
}

impl Room {
    /// Attaches the reservation to `bytes`, and releases any excess.
    #[must_use]
    pub fn around(mut self, bytes: Bytes) -> Bytes {
        let Some((inner, asker)) = &self.of else { return bytes };
        let kept = (bytes.len() as u64).div_ceil(UNIT_BYTES).min(self.units);
        let more = self.units - kept;
        if more > 0 {
            self.units = kept;
            inner.give(*asker, more);
        }
        if kept == 0 { bytes } else { Bytes::from_owner(Roomed { bytes, _room: self }) }
    }
}

impl Drop for Room {
    fn drop(&mut self) {
        if let Some((inner, asker)) = self.of.take().filter(|_| self.units > 0) {
            inner.give(asker, self.units);
        }
    }
}

/// Bytes with their reservation.
struct Roomed {
    bytes: Bytes,
    _room: Room,
}

impl AsRef<[u8]> for Roomed {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::poll_fn;
    use std::pin::pin;
    use std::task::Poll;

    const ONE: Asker = Asker(1);
    const TWO: Asker = Asker(2);

    #[tokio::test]
    async fn room_is_held_by_the_bytes_and_by_every_part_of_them() {
        let rooms = Rooms::new(100 << 10, 20);
        let room = rooms.wait(80 << 10, Asker::NOBODY).await.expect("room");
        assert_eq!(rooms.held(), 80 << 10, "taken before anything is fetched");
        assert!(rooms.wait(21 << 10, Asker::NOBODY).await.is_none(), "no room for another");
        assert!(rooms.wait(FREE_BYTES_MAX, Asker::NOBODY).await.is_some(), "small answers need none");
        let bytes = room.around(Bytes::from(vec![7; 50 << 10]));
        assert_eq!(rooms.held(), 50 << 10, "what only fetching took is given back");
        let part = bytes.slice(10..20);
        drop(bytes);
        assert_eq!(rooms.held(), 50 << 10, "a part keeps all of it in memory");
        drop(part);
        assert_eq!(rooms.held(), 0);
        let all = rooms.wait(1 << 30, ONE).await.expect("what is larger than all room takes all of it");
        assert_eq!(rooms.held(), 100 << 10);
        drop(all.around(Bytes::new()));
        assert_eq!(rooms.held(), 0);
    }

    /// One client's slow readers must not use up the budget and lock out other clients.
    #[tokio::test]
    async fn however_many_one_asker_wants_the_next_one_finds_some() {
        let rooms = Rooms::new(64 << 20, 1);
        let mut held = Vec::new();
        for number in 1..=20 {
            let asker = Asker(number);
            let mut own = 0;
            while let Some(room) = rooms.take_now(8 << 10, asker) {
                held.push(room);
                own += 8 << 10;
            }
            assert!(own > 0, "asker {number} finds some");
            assert!(rooms.wait(8 << 10, asker).await.is_none(), "and waits in vain for more");
            if number == 1 {
                assert_eq!(own, 16 << 20, "the only one holds a quarter");
            }
        }
        assert!(rooms.take_now(8 << 10, Asker::NOBODY).is_some(), "what many read has no share of its own");
        drop(held);
        assert_eq!(rooms.held(), 0);
        assert!(rooms.inner.state().held.is_empty());
    }

    #[tokio::test]
    async fn whoever_waits_is_served_in_turn_and_those_who_have_enough_are_passed_over() {
        let rooms = Rooms::new(100 << 10, 60_000);
        let own = rooms.take_now(40 << 10, ONE).expect("room");
        let rest = rooms.take_now(20 << 10, Asker::NOBODY).expect("room");
        let mut greedy = pin!(rooms.wait(30 << 10, ONE));
        let mut large = pin!(rooms.wait(45 << 10, TWO));
        let mut small = pin!(rooms.wait(5 << 10, Asker(3)));
        let first = poll_fn(|cx| {
            assert!(greedy.as_mut().poll(cx).is_pending(), "it has as much as is left");
            assert!(large.as_mut().poll(cx).is_pending(), "there are 40");
            assert!(small.as_mut().poll(cx).is_pending(), "it came behind the large one");
            Poll::Ready(())
        });
        first.await;
        drop(rest);
        let large = large.await.expect("room");
        let small = small.await.expect("room");
        assert!(poll_fn(|cx| Poll::Ready(greedy.as_mut().poll(cx).is_pending())).await);
        drop((own, large, small));
        drop(greedy.await.expect("room"));
        assert_eq!(rooms.held(), 0);
    }

    #[tokio::test]
    async fn room_for_one_that_went_away_comes_back() {
        let rooms = Rooms::new(100 << 10, 1);
        let all = rooms.take_now(100 << 10, Asker::NOBODY).expect("room");
        assert!(rooms.wait(50 << 10, ONE).await.is_none(), "it went away");
        drop(all);
        assert_eq!(rooms.held(), 0);
    }
}
