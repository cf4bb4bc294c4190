//! Object stores: their URLs, their clients, and the encryption of what is put into them.
//!
//! # Purpose
//! Databases in a bucket, the off-site backup and offloaded files reach a provider only through this crate.
//!
//! # Modules
//! - `store`: what a provider must offer; `location`: URLs; `spelling`: advice for the URLs of Litestream
//! - `cloud`: S3, Google Cloud Storage and Azure, with one module each; `profile`: their credentials as text
//! - `folder`, `mounts`, `blocking`: a directory as a provider; `memory`: a provider with faults, for simulations
//! - `seal`: the frame and the cipher of an object; `traffic`: the bytes sent
//!
//! # Invariants
//! - A decision about a failure uses its status and the provider's error code, never its message.
//! - No error repeats a part of a URL that can hold a secret.
//!
//! # Must not depend on
//! Any workspace crate other than `base` and `parallel`.

mod blocking;
#[cfg(feature = "cloud")]
pub mod cloud;
mod folder;
mod location;
#[doc(hidden)]
pub mod memory;
mod mounts;
#[doc(hidden)]
pub mod profile;
pub mod seal;
mod spelling;
mod store;
mod traffic;

pub use folder::FileSystem;
pub use location::{Location, LocationError, Scheme};
pub use store::{Condition, Fault, Listed, Object, Objects, Pending, Store};
pub use traffic::Traffic;
