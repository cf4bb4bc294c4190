//! Raft groups: elections, replication, messages and recovery.

mod cluster;
mod lone_voter;
mod messages;
mod recovery;
