//! All file access, behind one trait.
//!
//! # Purpose
//! Everything that stores bytes uses [`Disk`]. [`OsDisk`] is the operating system. [`SimDisk`] is an in-memory disk
//! that loses, tears and reorders unsynced writes, flips bits, and runs full.
//!
//! # Modules
//! - [`traits`]: [`Disk`], [`File`] and their guarantees
//! - `replace`: [`replace_file`], which replaces a small file atomically
//! - [`system`]: the machine's clocks and entropy, which tests also replace
//! - [`os`]: the operating system's files
//! - [`memory`]: memory shared between processes
//! - [`sim`]: the simulated disk and its faults
//! - [`overlay`]: a copy-on-write view of another disk
//! - [`watched`]: a disk with hooks around its calls, for tests
//!
//! # Invariants
//! A write is durable once a later `sync_data` or `sync_all` of its file has returned. A directory entry is durable
//! once a later `sync_directory` has returned. Nothing else is guaranteed, and the simulated disk may lose everything
//! else.
//!
//! # Must not depend on
//! Any workspace crate except `base`. It knows no file format.

mod locks;
pub mod memory;
pub mod os;
pub mod overlay;
mod replace;
pub mod sim;
pub mod system;
pub mod traits;
pub mod watched;

pub use os::OsDisk;
pub use overlay::OverlayDisk;
pub use replace::replace_file;
pub use sim::SimDisk;
pub use system::{SystemClock, SystemRandom};
pub use traits::{Disk, File, OpenMode, create_directory_durably};
