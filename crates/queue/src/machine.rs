//! The state of one spool, and its checkpoints (`docs/formats/queue.md`).

mod apply;
mod deliver;
mod lookup;
mod manage;
#[cfg(test)]
mod tests;

use crate::api::{Request, Response, Task};
use crate::chunk::{Chunk, Chunks};
use crate::error::Error;
use crate::queue::Queue;
use crate::record::{Operation, Record, VERSION};
use bytes::Bytes;
use highwater_base::codec::DecodeError;
use highwater_base::{Digest, Millis, wire};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Store objects, in the order in which they are loaded: queues, then chunks, then pages of dedup keys.
const CHUNK: u64 = 1 << 60;
const KEY_PAGE: u64 = 2 << 60;

/// What the store must do for an applied record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// Append part of the record to an object, which is new if `start` is 0.
    Append {
        /// The object.
        object: u64,
        /// Its length so far.
        start: u64,
        /// How far before the end of the record the bytes begin.
        from_end: u32,
        /// How many there are.
        length: u32,
    },
    /// Delete an object.
    Remove(u64),
}

/// What becomes of a request.
#[derive(Debug)]
pub enum Handled {
    /// This is the response.
    Respond(Response),
    /// Propose this and, if that worked, call [`Machine::proposed`]. Applying it gives the response.
    Propose(Record),
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct Meta {
    /// The time of the last record.
    time: u64,
    /// The highest message ID that a chunk has reserved.
    last_id: u64,
    /// The last number given to a queue, a task or a page of keys.
    last_number: u64,
    tasks: BTreeMap<u64, Task>,
}

/// The queues of one spool.
#[derive(Debug, Default)]
pub struct Machine {
    meta: Meta,
    names: BTreeMap<String, u64>,
    queues: BTreeMap<u64, Queue>,
    chunks: Chunks,
    /// Objects that changed since the last checkpoint, each with the queue that holds it.
    changed: BTreeMap<u64, u64>,
    effects: Vec<Effect>,
    /// Queues that may have something new to deliver.
    woken: BTreeSet<u64>,
    tokens: deliver::Tokens,
    /// Log time. It follows the wall clock forwards, and keeps running when that steps back.
    now: u64,
    monotonic: u64,
}

impl Machine {
    /// Begins to load a checkpoint from its metadata, which is empty for a new spool.
    /// # Errors
    /// `Version`, or what is malformed.
    pub fn load(meta: &[u8]) -> Result<Self, DecodeError> {
        match meta.split_first_chunk().map(|(version, rest)| (u16::from_le_bytes(*version), rest)) {
            None => Ok(Self::default()),
            Some((VERSION, rest)) => Ok(Self { meta: wire::decode(rest)?, ..Self::default() }),
            Some((other, _)) => Err(DecodeError::Version(other)),
        }
    }

    /// Takes the checkpoint's next object, in the order of their keys.
    /// # Errors
    /// What is malformed.
    pub fn load_object(&mut self, object: u64, state: &[u8]) -> Result<(), DecodeError> {
        let orphan = DecodeError::Invalid("queue");
        if object < CHUNK {
            let queue = Queue { stored: wire::decode(state)?, ..Queue::default() };
            self.names.insert(queue.stored.name.clone(), object);
            self.queues.insert(object, queue);
        } else if object < KEY_PAGE {
            let (key, chunk) = (
                object - CHUNK,
                Some(wire::decode(state)?).filter(Chunk::is_valid).ok_or(DecodeError::Invalid("chunk"))?,
            );
            if chunk.next_plain(0).is_some() {
                self.queues.get_mut(&chunk.queue).ok_or(orphan)?.chunks.insert(key);
            }
            for (at, detail) in &chunk.details {
                self.queues.get_mut(&detail.queue).ok_or(orphan)?.index(key + u64::from(*at), detail, true);
            }
            self.chunks.0.insert(key, chunk);
        } else {
            let (queue, keys) = wire::decode(state)?;
            let queue = self.queues.get_mut(&queue).ok_or(orphan)?;
            let keys = queue.key_pages.entry(object).or_insert(keys).iter().enumerate();
            queue.keys.extend(keys.map(|(at, key)| (key.key, (object, at))));
        }
        Ok(())
    }

    fn encode(&self, object: u64, queue: u64) -> Option<Bytes> {
        let bytes = match object {
            ..CHUNK => wire::encode(&[], &self.queues.get(&object)?.stored),
            CHUNK..KEY_PAGE => wire::encode(&[], self.chunks.0.get(&(object - CHUNK))?),
            _ => wire::encode(&[], &(queue, self.queues.get(&queue)?.key_pages.get(&object)?)),
        };
        Some(bytes.into())
    }

    /// The metadata for a checkpoint, and the objects that changed since the last one; `None` if deleted.
    pub fn checkpoint(&mut self) -> (Bytes, Vec<(u64, Option<Bytes>)>) {
        let changed =
            std::mem::take(&mut self.changed).into_iter().map(|(object, queue)| (object, self.encode(object, queue)));
        (wire::encode(&VERSION.to_le_bytes(), &self.meta).into(), changed.collect())
    }

    /// A hash of the replicated state.
    #[must_use]
    pub fn fingerprint(&self) -> Digest {
        let queues = Vec::from_iter(
            self.queues.iter().map(|(id, queue)| (id, &queue.stored, &queue.key_pages, &queue.keys, &queue.chunks)),
        );
        Digest(*blake3::hash(&wire::encode(&[], &(&self.meta, queues, &self.chunks.0))).as_bytes())
    }

    /// Bytes of all messages.
    #[must_use]
    pub fn stored_bytes(&self) -> u64 {
        self.queues.values().map(|queue| queue.stored.bytes).sum()
    }

    /// The tasks: those that run, and the latest that ended.
    pub fn tasks(&self) -> impl Iterator<Item = &Task> {
        self.meta.tasks.values()
    }

    /// Sets the primary's clocks.
    pub fn set_time(&mut self, monotonic: u64, wall: Millis) {
        self.now = (self.now + monotonic.saturating_sub(self.monotonic)).max(wall.0);
        self.monotonic = self.monotonic.max(monotonic);
    }

    /// Takes a request on the primary. A receive returns at once, with or without messages.
    /// # Errors
    /// [`Error`].
    pub fn request(&mut self, name: &str, request: Request) -> Result<Handled, Error> {
        request.check()?;
        let queue = self.number(name);
        Ok(Handled::Respond(match request {
            Request::Send(batch) => {
                queue?;
                return Ok(Handled::Propose(Record {
                    payload: batch.payload,
                    ..self.record(name, Operation::Send(batch.items))
                }));
            }
            Request::Manage(manage) => return Ok(Handled::Propose(self.record(name, Operation::Manage(manage)))),
            Request::Settle(operations) => return Ok(self.settle(queue?, operations)),
            Request::Receive(receive) => Response::Messages(self.receive(queue?, &receive)?, None),
            Request::Describe => Response::Queue(Box::new(self.describe(queue?)), false),
            Request::List => Response::Queues(self.names.values().map(|queue| self.describe(*queue)).collect()),
            Request::Browse { state, from, limit } => self.browse(queue?, state, from, limit),
            Request::Peek(id) => Response::Messages(vec![self.peek(queue?, id).ok_or(Error::MessageNotFound)?], None),
            Request::Task(id) => Response::Task(self.meta.tasks.get(&id).cloned().ok_or(Error::TaskNotFound)?),
            Request::ExportKeys(cursor) => self.export_keys(queue?, cursor),
        }))
    }

    /// The number of a queue. Numbers are not reused.
    /// # Errors
    /// `QueueNotFound`.
    pub fn number(&self, name: &str) -> Result<u64, Error> {
        self.names.get(name).copied().ok_or(Error::QueueNotFound)
    }

    fn record(&self, name: &str, operation: Operation) -> Record {
        Record { at: self.now, queue: name.to_owned(), operation, payload: Bytes::new() }
    }

    fn next_number(&mut self) -> u64 {
        self.meta.last_number += 1;
        self.meta.last_number
    }

    /// A queue whose leases or schedule change, and the chunks.
    fn volatile(&mut self, queue: u64) -> (&mut Queue, &Chunks) {
        (self.queues.get_mut(&queue).expect("a queue outlives its messages"), &self.chunks)
    }

    /// A queue whose stored state changes.
    fn edit(&mut self, queue: u64) -> &mut Queue {
        self.changed.insert(queue, queue);
        self.woken.insert(queue);
        self.volatile(queue).0
    }

    fn edit_chunk(&mut self, key: u64) -> &mut Chunk {
        self.changed.insert(CHUNK + key, 0);
        self.chunks.0.get_mut(&key).expect("a chunk outlives its messages")
    }
}
