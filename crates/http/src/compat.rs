//! Released names of items that have been renamed.

pub use crate::core::policy::{self as front, Front};
pub use crate::core::threads::{self as lanes, Lanes};
