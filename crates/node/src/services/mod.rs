//! The services (streams, control, queues and PDS), and the code that starts a partition with its service and
//! replication protocol. A partition is one replicated log; its service applies the entries and serves requests.

pub(crate) mod control;
pub(crate) mod pds;
pub(crate) mod queues;
pub(crate) mod streams;

use crate::api::{GroupState, Retirement};
use crate::data_dir::restore_marker::Mark;
use crate::replication::Replication;
use crate::replication::primary_copy::PrimaryCopy;
use crate::replication::raft::Raft;
use crate::runtime::error::PartitionError;
use crate::runtime::input::Token;
use crate::runtime::partition::Partition;
use crate::runtime::replay::{Replay, StateMachine};
use crate::runtime::service::Service;
use bytes::Bytes;
use control::{Control, ControlState};
use highwater_base::{GroupId, NodeId, Random};
use highwater_cluster::PartitionId;
use highwater_consensus::Group;
use highwater_replica::SpoolCopy;
use highwater_store::{Opening, Store};
use pds::Pds;
use pds::machine::PdsState;
use std::any::Any;
use streams::{StreamState, Streams};

/// A partition on this node.
pub(crate) enum Slot<T> {
    Streams(Box<Streams<T>>),
    Control(Box<Control<T>>),
    Queues(Box<queues::Queues<T>>),
    Pds(Box<Pds<T>>),
    /// Not open. Its files are kept until a snapshot replaces them.
    Down(GroupState, Option<Retirement>),
}

/// Loads the machine that a partition runs.
pub(crate) fn load(
    id: PartitionId,
    meta: Bytes,
    opening: Opening,
    hot_bytes_max: u64,
) -> Result<(Box<dyn StateMachine>, Store), PartitionError> {
    fn boxed((machine, store): (impl StateMachine, Store)) -> (Box<dyn StateMachine>, Store) {
        (Box::new(machine), store)
    }
    match id {
        PartitionId::Streams(_) => StreamState::load(meta, opening, hot_bytes_max).map(boxed),
        PartitionId::Control => ControlState::load(&meta, opening).map(boxed),
        PartitionId::Spool(_) => queues::load(&meta, opening).map(boxed),
        PartitionId::Pds => PdsState::load(&meta, opening).map(boxed).map_err(PartitionError::Load),
    }
}

impl<T> Slot<T> {
    /// A partition that is retired, or else waits for its files.
    pub fn closed(retirement: Option<Retirement>) -> Self {
        let state = retirement.map_or(GroupState::Starting, |why| GroupState::Damaged(why.to_string()));
        Self::Down(state, retirement)
    }

    /// A partition that did not open.
    pub fn failed(error: &PartitionError) -> Self {
        match error {
            PartitionError::Retired(why) => Self::closed(Some(*why)),
            error => Self::Down(GroupState::Damaged(error.to_string()), None),
        }
    }

    /// Starts the replication and the service of a partition whose log was replayed.
    pub fn start(
        number: u32,
        id: PartitionId,
        replay: Replay,
        mark: Option<Mark>,
        random: &mut dyn Random,
    ) -> Result<Self, PartitionError> {
        let Replay { directory, replica, store, machine, log, journal, checkpoint, .. } = replay;
        let archive = journal.retained.clone();
        let replication: Box<dyn Replication> = if id.is_spool() {
            Box::new(PrimaryCopy::new(replica, SpoolCopy::open(replica, log, archive)))
        } else {
            let mut group = Group::open_archived(NodeId(replica.0), log, archive, random)?;
            if id != PartitionId::Control {
                group.piggyback_commits();
            }
            Box::new(Raft::new(replica, group))
        };
        let partition = Partition {
            id: GroupId(number),
            owner: id.owner(),
            replica,
            directory,
            replication,
            position_at_open: journal.durable,
            journal,
            store,
            state: GroupState::Starting,
            serving: None,
            corrupt_since: None,
            conflicts: Vec::new(),
            leaving: None,
            proposals: Default::default(),
            committed: Default::default(),
            read_context: 0,
            checkpoint,
            pins_confirming: Default::default(),
            leader_checks: Default::default(),
            heartbeats: 0,
            pins: Vec::new(),
            pins_running: Vec::new(),
            compacted_bytes: 0,
        };
        fn state<M: StateMachine>(machine: Box<dyn Any>) -> M {
            *machine.downcast().expect("`load` chose the machine by the same ID")
        }
        Ok(match id {
            PartitionId::Streams(_) => Self::Streams(Box::new(Streams::new(partition, state(machine), mark))),
            PartitionId::Control => Self::Control(Box::new(Control::new(partition, state(machine)))),
            PartitionId::Pds => Self::Pds(Box::new(Pds::new(partition, state(machine)))),
            PartitionId::Spool(_) => {
                let key = std::array::from_fn(|_| random.next_u64() as u8);
                Self::Queues(Box::new(queues::Queues::new(partition, state(machine), key)))
            }
        })
    }
}

impl<T: Token> Slot<T> {
    /// The service, also after it has stopped.
    pub fn service(&self) -> Option<&(dyn Service<T> + '_)> {
        match self {
            Self::Streams(service) => Some(&**service),
            Self::Control(service) => Some(&**service),
            Self::Queues(service) => Some(&**service),
            Self::Pds(service) => Some(&**service),
            Self::Down(..) => None,
        }
    }

    pub fn service_mut(&mut self) -> Option<&mut (dyn Service<T> + '_)> {
        match self {
            Self::Streams(service) => Some(&mut **service),
            Self::Control(service) => Some(&mut **service),
            Self::Queues(service) => Some(&mut **service),
            Self::Pds(service) => Some(&mut **service),
            Self::Down(..) => None,
        }
    }

    /// The partition, also after it has stopped. Avoids `dyn Service`, which compiles every service in the caller's crate.
    pub fn partition(&self) -> Option<&Partition<T>> {
        match self {
            Self::Streams(service) => Some(service.partition()),
            Self::Control(service) => Some(service.partition()),
            Self::Queues(service) => Some(service.partition()),
            Self::Pds(service) => Some(service.partition()),
            Self::Down(..) => None,
        }
    }

    /// The partition, unless it is down or has stopped.
    pub fn running(&self) -> Option<&Partition<T>> {
        self.partition().filter(|partition| partition.is_running())
    }

    pub fn running_mut(&mut self) -> Option<&mut Partition<T>> {
        self.service_mut().map(Service::partition_mut).filter(|partition| partition.is_running())
    }

    pub fn streams(&self) -> Option<&Streams<T>> {
        if let Self::Streams(streams) = self { Some(streams) } else { None }
    }
}
