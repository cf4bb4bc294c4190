//! Reads the messages in a diverged spool replica: one that holds writes which the rest of the spool lost, and that the
//! node therefore kept in `divergent/`.

use crate::api::queue::{QueueAnswer, QueueLocated};
use crate::runtime::meta::Meta;
use crate::services::queues::load;
use bytes::Bytes;
use highwater_base::{GroupId, OwnerId};
use highwater_disk::Disk;
use highwater_queue::api::Delivery;
use highwater_queue::limits::BATCH_MAX;
use highwater_queue::{Handled, Machine, Request, Response};
use highwater_store::{LogError, LogSource, Options, Store};
use std::io::{Error, Result};
use std::path::Path;
use std::sync::Arc;

/// A cursor over the messages of a diverged replica.
pub struct DivergedCopy {
    machine: Machine,
    store: Store,
    /// The queues that remain, last first, each with its next message ID.
    remaining: Vec<(String, u64)>,
}

/// The WAL of a store that has none.
pub(crate) struct CheckpointOnly;

impl LogSource for CheckpointOnly {
    fn read(&self, _: highwater_wal::Location) -> std::result::Result<Bytes, LogError> {
        Err(LogError::Failed("this copy has no WAL".into()))
    }
}

fn read(machine: &mut Machine, queue: &str, request: Request) -> Result<Response> {
    match machine.request(queue, request).map_err(Error::other)? {
        Handled::Respond(response) => Ok(response),
        Handled::Propose(_) => Err(unexpected()),
    }
}

fn unexpected() -> Error {
    Error::other("internal error: unexpected response type")
}

impl DivergedCopy {
    /// Opens a directory that still has the name that the server gave it. The server may be running.
    /// # Errors
    /// It is another kind of directory, or corrupt.
    pub fn open(disk: Arc<dyn Disk>, directory: &Path) -> Result<Self> {
        // Opening a store creates or tidies it, which must not happen to a live one.
        let spool = directory
            .file_name()
            .and_then(|name| name.to_str()?.strip_prefix('s')?.split_once("-epoch-")?.0.parse().ok());
        let (Some(spool), false) = (spool, disk.list(directory)?.is_empty()) else {
            return Err(Error::other(
                "not a diverged copy; expected a directory like DATA/divergent/s1-epoch-2-lsn-7-9",
            ));
        };
        let opening =
            Store::opening(disk, directory, OwnerId::spool(spool), Options::default()).map_err(Error::other)?;
        let meta = Meta::decode(opening.meta().clone()).map_err(Error::other)?;
        let (mut machine, store) = load(&meta.machine, opening).map_err(Error::other)?;
        let Response::Queues(queues) = read(&mut machine, "", Request::List)? else { return Err(unexpected()) };
        Ok(Self { machine, store, remaining: queues.into_iter().rev().map(|queue| (queue.name, 0)).collect() })
    }

    /// A queue's name and its next messages; `None` after the last queue.
    /// # Errors
    /// The messages cannot be read.
    pub fn next_page(&mut self) -> Result<Option<(String, Vec<Delivery>)>> {
        let Some((queue, from)) = self.remaining.pop() else { return Ok(None) };
        let page = read(&mut self.machine, &queue, Request::Browse { state: None, from, limit: BATCH_MAX })?;
        let Response::Messages(messages, next) = &page else { return Err(unexpected()) };
        if let Some(next) = *next {
            self.remaining.push((queue.clone(), next));
        }
        let stored = messages.iter().map(|message| &message.stored);
        let plans = stored.map(|(object, at)| self.store.plan_read(*object, at.start, at.end - at.start)).collect();
        let answer = QueueAnswer { result: Ok(page), durability: None, epoch: 0 };
        let fetched = QueueLocated { answer, group: GroupId(0), plans }.fetch(Some(&self.store.reader(CheckpointOnly)));
        match fetched.map_err(Error::other)?.result {
            Ok(Response::Messages(messages, _)) => Ok(Some((queue, messages))),
            _ => Err(unexpected()),
        }
    }
}
