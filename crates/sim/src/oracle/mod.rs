//! The simulator's test oracle: a model of the expected state, against which the simulated server and SQLite databases
//! are checked.
//!
//! It sees every request and reply, and reads the streams after each step that can change them. It never inspects
//! internal state.

pub mod batches;
pub mod control;
pub mod history;
pub mod lifetime;
pub mod paths;
pub mod register;
pub mod snapshots;
mod usage;

pub use batches::Batches;
pub use history::History;
pub use paths::{Oracle, SavedState};
pub use register::{Key, Register, WriteRecord};
