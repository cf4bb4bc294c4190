//! The state machine of all subscriptions (docs/internals/streams.md).
//!
//! A subscription follows a set of streams, and notifies a webhook or another stream when they have new data.
//!
//! Commands are stored as JSON and the state in postcard form, so names and order are part of the format.

mod command;
mod links;
mod pattern;
mod registry;
mod wake;

pub use command::{Action, Command, Delivery, Entry, Limits, Observation, Owner, Rejection, Reply, Settings, Target};
pub use links::{Cursor, LINKS_MAX};
pub use pattern::Pattern;
pub use registry::Registry;
pub use wake::Subscription;
