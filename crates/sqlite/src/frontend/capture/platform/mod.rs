//! Every system call that a running capture makes on the program's files. None of them writes to one.
//!
//! Production uses [`OsFiles`]. The simulation in `source/tests` has files in memory.

pub(super) mod catcher;
mod files;
#[cfg(target_os = "linux")]
mod inotify;
mod interface;
#[cfg(target_os = "linux")]
mod next_log;
pub(super) mod os;
pub(super) mod overlay;
pub(super) mod processes;
mod read_only;

pub(super) use files::OsFiles;
#[cfg(test)]
pub(super) use interface::Signal;
pub(super) use interface::{Event, Files, Guard, Handle, Logs, Part};
