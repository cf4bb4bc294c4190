//! A running capture: its interface, its threads, and what they share.

pub(super) mod ceiling;
mod finishing;
pub(super) mod follower;
pub(super) mod handle;
mod leaving;
pub(super) mod lingering;
pub(super) mod monitor;
pub(super) mod open_gate;
mod pace;
pub(super) mod precedence;
pub(super) mod queue;
pub(super) mod removal;
pub(super) mod sleep;
pub(super) mod succession;
mod thread;
pub(super) mod worker;
