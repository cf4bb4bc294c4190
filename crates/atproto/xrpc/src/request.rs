//! A request, the shared state that serves it, and the authentication of its caller.
//!
//! These modules depend on each other: the context holds the authenticator, which reads accounts through the context.
//! The crate root re-exports each of them.

pub mod auth;
pub mod call;
pub mod context;
pub(crate) mod oauth;
pub mod sessions;
pub(crate) mod surrogates;
pub(crate) mod values;
pub(crate) mod waiting;
