//! SSE fan-out: one read and one encoding for all clients at the end of a stream.
//!
//! The first client to reach the end starts a task that waits at the node, encodes each result once and wakes the
//! others, which all send the same bytes. A slow client drops out and reads on its own until it catches up. The task
//! reads while a client is waiting, and ends with its last client.

pub(crate) mod buffer;
pub(crate) mod encode;

use crate::context;
use crate::core::tasks::boxed;
use crate::service::Service;
use crate::streams::cursor;
use buffer::{Event, EventBuffer, NextEvent, Position};
use encode::{EVENT_OVERHEAD_BYTES, Encoder, encode};
use highwater_base::limits::LONG_POLL_MS_MAX;
use highwater_base::{Incarnation, Lock as _, Offset};
use highwater_node::read_budget::ClientId;
use highwater_node::{ReadAnswer, ReadRequest};
use highwater_stream::ReadFrom;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::task::{Context, Poll};
use tokio::sync::Notify;
use tokio::task::AbortHandle;

/// A server's fan-outs by stream and incarnation, each with its reader count.
#[derive(Default)]
pub(crate) struct Fanouts {
    by_stream: Mutex<BTreeMap<Key, (Arc<Fanout>, usize)>>,
    /// The total number of SSE clients.
    readers: AtomicUsize,
    next: AtomicU64,
}

type Key = (String, Incarnation);

impl std::fmt::Debug for Fanouts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Relays").field("readers", &self.readers()).finish_non_exhaustive()
    }
}

/// Counts an SSE client until dropped.
pub(crate) struct Reader(Arc<Fanouts>);

impl Drop for Reader {
    fn drop(&mut self) {
        self.0.readers.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Fanouts {
    /// The number of SSE clients.
    pub(crate) fn readers(&self) -> u64 {
        self.readers.load(Ordering::Relaxed) as u64
    }

    /// Admits a client if there are fewer than `most`.
    pub(crate) fn enter(self: &Arc<Self>, most: usize) -> Option<Reader> {
        let reader = Reader(self.clone());
        (self.readers.fetch_add(1, Ordering::Relaxed) < most).then_some(reader)
    }

    /// Joins a stream's fan-out, starting it if necessary. `request` and `encoder` give the reader's position.
    pub(crate) fn join<S: Service>(
        fanouts: &Arc<Self>,
        app: &context::Context<S>,
        request: &ReadRequest,
        next: Offset,
        encoder: &Encoder,
    ) -> Option<Membership> {
        let key = (request.path.clone(), request.incarnation?);
        let id = fanouts.next.fetch_add(1, Ordering::Relaxed);
        let mut by_stream = fanouts.lock();
        let known = by_stream.get_mut(&key).map(|(fanout, readers)| {
            *readers += 1;
            fanout.clone()
        });
        let fanout = known.unwrap_or_else(|| {
            let fanout = Arc::new(Fanout::new(EventBuffer::new(next, encoder.clone())));
            by_stream.insert(key.clone(), (fanout.clone(), 1));
            drop(by_stream);
            // Release the lock first. A stopping runtime drops the task immediately, and its destructor takes the lock.
            let task_state = FanoutTask {
                app: app.clone(),
                fanouts: fanouts.clone(),
                fanout: fanout.clone(),
                key: key.clone(),
                encoder: encoder.clone(),
            };
            let request = ReadRequest { from: ReadFrom::At(next), leader: false, ..request.clone() };
            fanout.task.get_or_init(|| tokio::spawn(boxed(task_state.run(request))).abort_handle());
            fanout
        });
        Some(Membership { fanouts: fanouts.clone(), key, fanout, id, position: None })
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Key, (Arc<Fanout>, usize)>> {
        self.by_stream.locked()
    }

    /// Removes a fan-out that accepts no more readers.
    fn remove(&self, key: &Key, fanout: &Arc<Fanout>) {
        let mut by_stream = self.lock();
        if by_stream.get(key).is_some_and(|(known, _)| Arc::ptr_eq(known, fanout)) {
            by_stream.remove(key);
        }
    }

    /// Removes a reader. The last one stops the fan-out.
    fn leave(&self, key: &Key, fanout: &Arc<Fanout>) {
        let mut by_stream = self.lock();
        let Some((known, readers)) = by_stream.get_mut(key) else { return };
        if !Arc::ptr_eq(known, fanout) {
            return;
        }
        *readers -= 1;
        if *readers > 0 {
            return;
        }
        by_stream.remove(key);
        drop(by_stream);
        if let Some(task) = fanout.task.get() {
            task.abort();
        }
    }
}

/// What the readers of one stream share.
pub(crate) struct Fanout {
    buffer: Mutex<EventBuffer>,
    /// Notified when a reader starts waiting again.
    wanted: Notify,
    task: OnceLock<AbortHandle>,
}

impl Fanout {
    fn new(buffer: EventBuffer) -> Self {
        Self { buffer: Mutex::new(buffer), wanted: Notify::new(), task: OnceLock::new() }
    }

    fn buffer(&self) -> MutexGuard<'_, EventBuffer> {
        // Poisoning is harmless, because the buffer is consistent between calls.
        self.buffer.locked()
    }

    fn push(&self, event: Event) {
        let wakers = self.buffer().push(event);
        wakers.into_values().for_each(std::task::Waker::wake);
    }

    fn end(&self) {
        let wakers = self.buffer().end();
        wakers.into_values().for_each(std::task::Waker::wake);
    }

    async fn wanted(&self) {
        loop {
            // The one permit that `Notify` keeps is enough: only the fan-out's task waits.
            let notified = self.wanted.notified();
            if self.buffer().has_waiting_readers() {
                return;
            }
            notified.await;
        }
    }
}

/// The task that reads and encodes for a fan-out.
struct FanoutTask<S> {
    app: context::Context<S>,
    fanouts: Arc<Fanouts>,
    fanout: Arc<Fanout>,
    key: Key,
    encoder: Encoder,
}

impl<S> Drop for FanoutTask<S> {
    fn drop(&mut self) {
        // New readers start another task. Current ones reconnect and get the error from their own read.
        self.fanouts.remove(&self.key, &self.fanout);
        self.fanout.end();
    }
}

impl<S: Service> FanoutTask<S> {
    /// Reads until the stream ends or fails, or the server stops.
    async fn run(mut self, mut request: ReadRequest) {
        request.wait_ms = Some(LONG_POLL_MS_MAX);
        loop {
            self.fanout.wanted().await;
            let read = tokio::select! {
                read = self.app.service.read(request.clone()) => read,
                () = self.app.closing.wait() => return,
            };
            let Ok(Ok(answer)) = read else { return };
            if answer.timed_out {
                continue;
            }
            // Reserve memory once for all readers, before encoding.
            let Some(reservation) = self.app.response_budget.wait(reserved_bytes(&answer), ClientId::UNMETERED).await
            else {
                return;
            };
            let before = self.encoder.clone();
            let cursor = cursor::next(cursor::now_s(), None, 0);
            let (bytes, data) = encode(&mut self.encoder, &answer, cursor, false).unwrap_or_default();
            let bytes = reservation.around(bytes.into());
            request.from = ReadFrom::At(answer.next);
            self.fanout.push(Event {
                start: answer.start,
                before,
                next: answer.next,
                after: self.encoder.clone(),
                bytes,
                data,
                cursor,
                up_to_date: answer.up_to_date,
                closed: answer.closed,
            });
            if answer.closed {
                return;
            }
        }
    }
}

/// The result of polling a fan-out.
#[derive(Debug)]
pub(crate) enum Polled {
    /// The next event.
    Event(Arc<Event>),
    /// The reader must continue on its own.
    Apart,
    /// The fan-out has ended.
    Ended,
}

/// A reader's membership in a fan-out.
pub(crate) struct Membership {
    fanouts: Arc<Fanouts>,
    key: Key,
    fanout: Arc<Fanout>,
    id: u64,
    position: Option<Position>,
}

impl Membership {
    /// Polls for the event after offset `next`, given the reader's encoder state.
    pub(crate) fn poll(&mut self, next: Offset, encoder: &Encoder, cx: &Context<'_>) -> Poll<Polled> {
        let mut buffer = self.fanout.buffer();
        loop {
            match self.position {
                None => {
                    let was_wanted = buffer.has_waiting_readers();
                    self.position = buffer.register(next, encoder);
                    if self.position.is_none() {
                        return Poll::Ready(Polled::Apart);
                    }
                    if !was_wanted && buffer.has_waiting_readers() {
                        self.fanout.wanted.notify_one();
                    }
                }
                Some(Position::Ahead) if buffer.has_reached(next) => {
                    buffer.leave(Position::Ahead);
                    self.position = None;
                }
                Some(Position::Ahead) => break,
                Some(Position::Before(number)) => {
                    let was_wanted = buffer.has_waiting_readers();
                    match buffer.take(number) {
                        NextEvent::Event(event) => {
                            self.position = Some(Position::Before(number + 1));
                            if !was_wanted && buffer.has_waiting_readers() {
                                self.fanout.wanted.notify_one();
                            }
                            return Poll::Ready(Polled::Event(event));
                        }
                        NextEvent::Lost => self.position = None,
                        NextEvent::Nothing => break,
                    }
                }
            }
        }
        if buffer.has_ended() {
            return Poll::Ready(Polled::Ended);
        }
        buffer.wait(self.id, cx.waker());
        Poll::Pending
    }
}

impl Drop for Membership {
    fn drop(&mut self) {
        let mut buffer = self.fanout.buffer();
        if let Some(position) = self.position.take() {
            buffer.leave(position);
        }
        buffer.forget(self.id);
        drop(buffer);
        self.fanouts.leave(&self.key, &self.fanout);
    }
}

/// The memory to reserve for a read result's events.
pub(crate) fn reserved_bytes(answer: &ReadAnswer) -> u64 {
    // Base64 adds a third. Text with many short lines briefly needs more.
    answer.body.len() as u64 * 4 / 3 + EVENT_OVERHEAD_BYTES as u64
}
