//! The PDS runtime's access to its Raft group: proposes entries and reads the local replica.
//!
//! Both need a *session*, the writer's right to propose, which ends with the leader's term at the latest.

use crate::error::CommitError;
use crate::pending::Pending;
use crate::slot::lock;
use highwater_node::Unavailable;
use highwater_node::pds::{Link, PdsRequest, PdsState, Session, Space};
use highwater_store::Store;
use std::sync::Mutex;
use std::time::Duration;

/// The number of attempts, and the pause between them, while the node has too much uncommitted data.
const BUSY_ATTEMPTS: usize = 250;
const BUSY_PAUSE: Duration = Duration::from_millis(20);

pub(crate) enum Storage {
    /// This node's replica, which is the leader, and the writer's session.
    Attached(Link, Session),
    /// The files of a stopped PDS, for verification.
    Stopped(Box<Mutex<(PdsState, Store)>>),
}

/// Why entries were not committed.
#[derive(Debug, Clone)]
pub(crate) enum ProposeError {
    /// Nothing was proposed, and the session goes on.
    Rejected(CommitError),
    /// Nothing was proposed, and the session is over.
    NotLeader,
    /// The entries may still be committed later. The session cannot continue.
    Unknown(String),
}

impl ProposeError {
    pub fn commit_error(&self) -> CommitError {
        match self {
            Self::Rejected(why) => why.clone(),
            Self::NotLeader => CommitError::NotLeader,
            Self::Unknown(why) => CommitError::Stopped(why.clone()),
        }
    }
}

impl Storage {
    pub fn link(&self) -> Option<&Link> {
        if let Self::Attached(link, _) = self { Some(link) } else { None }
    }

    /// Sleeps on the node's clock, which is virtual in the simulator.
    pub fn sleep(&self, duration: Duration) {
        match self.link() {
            Some(link) => link.sleep(duration),
            None => std::thread::sleep(duration),
        }
    }

    /// Blocks until the writer delivers a result.
    pub fn wait<T>(&self, mut pending: Pending<T>) -> T {
        if !self.link().is_some_and(Link::is_simulated) {
            return pending.wait();
        }
        loop {
            match pending.try_take() {
                Some(result) => return result,
                None => self.sleep(BUSY_PAUSE),
            }
        }
    }

    /// Calls `read` with the replica. `None` once the session is over, because its store may have been replaced.
    pub fn inspect<R>(&self, read: impl FnOnce(&PdsState, &Store) -> R) -> Option<R> {
        match self {
            Self::Attached(link, session) => link
                .inspect(|replica| (replica.session == Some(*session)).then(|| read(replica.machine, replica.store)))
                .flatten(),
            Self::Stopped(stopped) => {
                let (machine, store) = &*lock(stopped);
                Some(read(machine, store))
            }
        }
    }

    /// Commits the entries that `entries` builds, and waits until this node's replica has applied them.
    pub fn propose(&self, entries: impl Fn() -> Vec<Vec<u8>>, space: Space) -> Result<(), ProposeError> {
        let Self::Attached(link, session) = self else { return Err(ProposeError::NotLeader) };
        for _ in 0..BUSY_ATTEMPTS {
            return match link.call(PdsRequest::Commit { session: *session, entries: entries(), space }) {
                Ok(_) => Ok(()),
                Err(Unavailable::RaftUncommittedBackpressure) => {
                    link.sleep(BUSY_PAUSE);
                    continue;
                }
                Err(Unavailable::WalDiskPressure) => Err(ProposeError::Rejected(CommitError::Full)),
                Err(Unavailable::NoLeader { .. } | Unavailable::GroupRestarting) => Err(ProposeError::NotLeader),
                Err(why) => Err(ProposeError::Unknown(why.to_string())),
            };
        }
        Err(ProposeError::Rejected(CommitError::Busy))
    }
}
