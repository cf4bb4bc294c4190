//! Reads the list of problems from a server's status. [`highwater_node::problems`] derives it.
//!
//! An older server has no such list, so it is derived from that server's status instead.

pub mod cluster;
pub mod node;

pub use highwater_node::problems::skew;
