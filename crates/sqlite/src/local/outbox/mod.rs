//! The outbox: a table whose rows become queue messages once their commits are on the server.
//!
//! This module holds the formats and the decisions. `relay` drives them in production, and so does the simulator.
//!
//! - [`schema`]: the table, its triggers, and the stamp that identifies a row
//! - [`message`]: checks a row's columns, and encodes it for the queue API
//! - [`machine`]: decides what to read and send next, and which rows may be deleted
//! - [`state`]: the file in which the processes of a database share the machine
//! - [`detect`]: finds out without SQLite whether a database has an outbox
//!
//! # Invariants
//! A row is sent only after its commit is acknowledged, and each queue's rows are sent in order. A queue remembers the
//! last row that it stored from each source (a commit log), and drops any row up to that one, so sending one again is
//! always safe. A row is deleted only after the queue has confirmed it.

mod ages;
pub mod detect;
pub mod machine;
pub mod message;
pub mod schema;
pub mod state;
