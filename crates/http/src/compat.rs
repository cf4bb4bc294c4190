//! Keeps the old names of renamed public items, so that code written for an earlier release still compiles.

pub use crate::core::policy::{self as front, Front};
pub use crate::core::threads::{self as lanes, Lanes};
