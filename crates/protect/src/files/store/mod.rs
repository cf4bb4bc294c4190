//! The catalog's stream and its chunks, on a server or in a bucket.
//!
//! `reader` replays the catalog, `past` finds its state at a time, `writer` appends to it, `transfer` moves the contents
//! of files, and `collection` deletes what retention no longer needs.

pub(crate) mod collection;
mod compression;
pub(crate) mod past;
pub(crate) mod reader;
pub(crate) mod transfer;
pub(crate) mod writer;
