//! `highwater protect`: replicates the databases of an unchanged program (`docs/internals/capture.md`).
//!
//! # Purpose
//! `sqlite` captures one database. This crate is everything around that: it finds the databases of a directory, starts
//! them together, runs the program, holds its responses, and says whether all is protected. Begin at [`run()`].
//!
//! # Modules
//! - `run`: one run from its start to its end; `config`, `error`, `log`: what the executable passes in and gets back
//! - `start`: what precedes the program; `starting`: its sign for other commands;
//!   [`ownership`]: which deployment may claim a URL; [`names`]: a file's stream
//! - `machine`: the state machine of the members and the gate's rounds; `debts`: whom a round waits for; `driver`
//!   performs its outputs
//! - `tree`: the one walker of a directory; `member`: one captured database; `captures`: the driver's threads;
//!   `renames`: the old names that no start restores; `rotation`: which of two uploads goes first
//! - [`record`]: a directory's members and unfinished operations; `roster` keeps them current during a run
//! - [`files`]: the rest of a directory, with `--files`
//! - `gate`: the proxy that holds responses; [`supervisor`]: the program and its signals; `notices`, `stop_report`,
//!   `words`: messages
//! - [`verdict`]: protected or not, for `metrics` and for [`inventory`], which looks at a directory from outside
//! - [`platform`]: the calls that differ between Linux and macOS
//!
//! # Invariants
//! No response passes the gate before the commits that precede it are replicated, unless `--gate-max-wait` has first
//! changed the verdict to "not protected". Every path of a directory is
//! protected, excluded or reported. A start that is refused has claimed no stream. The simulation in `tests` checks the
//! first two on `machine`, `driver` and `tree`, which do no I/O of their own.
//!
//! # Must not depend on
//! `node`, `http` or `server`.

// First, so that its macros apply in every other module.
#[macro_use]
mod log;

mod arrival;
mod captures;
mod config;
mod debts;
mod descriptors;
mod driver;
mod error;
pub mod files;
mod finishing;
mod gate;
pub mod inventory;
mod leftovers;
mod links;
mod machine;
mod member;
mod metrics;
mod missing_members;
pub mod names;
mod notices;
pub mod ownership;
pub mod platform;
pub mod record;
mod renames;
mod roster;
mod rotation;
mod run;
mod start;
mod starting;
mod stop_report;
pub mod supervisor;
#[cfg(test)]
mod tests;
mod tree;
pub mod verdict;
mod words;

pub use config::{Address, Catalog, Config, Contact, FilesConfig, GateConfig, IfEmpty, Listing, Route, Target};
pub use error::Error;
pub use log::{log_only_problems, log_to};
pub use notices::explain_slow_start;
pub use renames::{still_vacated, vacated_at};
pub use run::{Ending, run};
pub use starting::is_starting;
pub use tree::Uncovered;
pub use words::{counted, show_duration, warn_if_shortened};
