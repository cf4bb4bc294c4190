//! Tests the VFS and the engine under real SQLite, on simulated faulty disks and on the real one.

mod checkpoints;
mod connections;
mod corruption;
mod counting;
mod crashes;
mod fixture;
mod mirror;
mod model;
mod processes;
mod ranges;
mod rejections;
mod reports;
mod script;
mod snapshots;
mod versions;

// These need Python and the system's SQLite shell.
mod hosts;
