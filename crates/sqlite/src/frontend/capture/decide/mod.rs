//! The decisions of a running capture. None of them does I/O.

pub(super) mod contents;
pub mod evidence;
pub mod hold;
pub mod locks;
pub mod machine;
pub(super) mod stray;
