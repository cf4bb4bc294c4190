//! The control plane: API keys, accounts, plans and permissions.
//!
//! # Purpose
//! The state machine of the cluster's control group. Commands change the state, and front ends authorize requests
//! against an immutable [`View`] of it.
//!
//! # Modules
//! - [`command`], [`outcome`]: commands with their encoding, and results
//! - [`machine`]: applies commands; [`view`]: the published state, with authentication and authorization
//! - [`record`]: keys, accounts and plans, and their stored form
//! - [`credential`]: the text form of a key; [`scope`]: permissions
//! - [`limits`]: size limits and name syntax; [`resource`]: what is counted for each account
//!
//! # Invariants
//! The same commands give the same state. A rejection changes nothing. Commands, state and results hold only hashes of
//! API keys. They do hold the secrets of SQS credentials, which signature checks need.
//! A server that has had a key accepts anonymous requests again only after every key is revoked; expiry alone
//! never opens it.
//!
//! # Must not depend on
//! Clocks, entropy or I/O. Commands carry the time and all random values.

pub mod command;
pub mod credential;
pub mod limits;
pub mod machine;
pub mod outcome;
pub mod record;
pub mod resource;
pub mod scope;
pub mod view;

pub use command::{Change, Command, CreateAccount, CreateKey, Operation, PatchAccount, PlanChanges};
pub use credential::{Credential, KeyId, SqsCredential};
pub use machine::{Applied, Machine};
pub use outcome::{Outcome, Rejection};
pub use record::{Account, Key, Plan, PlanLimits};
pub use resource::{PerResource, Resource};
pub use scope::{Scope, Scopes};
pub use view::{Denied, View};

#[doc(hidden)]
pub use outcome::Refusal;
