//! State that the processes of one database share, in the memory-mapped file `shm`.
//!
//! The first process creates it after recovery, so nothing here is durable. Any process may be killed between two
//! stores: values of several words are published atomically, and the locks of a dead process are taken over.

mod cell;
mod memory;
mod mutex;
pub mod wal_index;

pub(crate) use cell::{Position, Text};
pub(crate) use memory::{
    PROCESSES_MAX, Shared, Table, Word, is_original, leftover_checksums, leftover_outbox_commit, origin,
};
pub(crate) use mutex::{Guard, Lock};
