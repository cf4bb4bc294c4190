//! The JSON responses and error codes of Highwater's HTTP API.
//!
//! # Purpose
//! The server writes these types and its clients read them, so the compiler checks that both use the same fields.
//!
//! # Modules
//! - [`code`]: the error codes of streams and management; [`problem`]: those of queues
//! - [`queues`], [`messages`], [`spools`], [`usage`]: the queue API. Their comments appear in the OpenAPI document
//! - [`access`], [`admin`], [`databases`], [`subscriptions`]: management
//! - [`pds`], [`pds_status`]: the PDS's management routes
//!
//! # Invariants
//! A client reads servers of earlier releases, so a new field is an `Option` or has `#[serde(default)]`.
//!
//! # Must not depend on
//! Any other workspace crate.

#![expect(missing_docs, reason = "the manual documents the fields, under the same names")]

pub mod access;
pub mod admin;
pub mod code;
pub mod copies;
pub mod databases;
pub mod messages;
pub mod pds;
pub mod pds_status;
pub mod problem;
pub mod queues;
pub mod spools;
pub mod subscriptions;
pub mod usage;

pub use code::Code;
