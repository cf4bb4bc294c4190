//! Assembles the node, the HTTP server and the PDS into one process.
//!
//! # Purpose
//! Everything that `highwater serve` does after its arguments are parsed. Requests are served by the lower crates.
//!
//! # Modules
//! - [`config`], [`units`]: the settings
//! - `memory`: the budgets that follow the `memory` setting
//! - [`serve`]: startup, signals and shutdown
//! - [`object_store`], [`bucket`]: the configured object stores
//! - [`exit`], [`stderr`]: the exit status and the log's output
//!
//! # Invariants
//! An error carries its exit status and a message for the operator. Once the server runs, the log never blocks it.
//!
//! # Must not depend on
//! `cli`, or an argument parser.

pub mod bucket;
pub mod config;
pub mod exit;
mod memory;
pub mod object_store;
pub mod serve;
pub mod stderr;
pub mod units;
