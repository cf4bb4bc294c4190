//! The bytes on disk and in the stream.
//!
//! - `record`: the pages that one commit changed
//! - `batch`: records as one append carries them
//! - `meta`: the binding, and how far the log is checkpointed and replicated
//! - `snapshot_state`: the result of the last snapshot
//! - `layout`: the paths of those files
//! - `types`: what the formats and the engine share
//! - `wal_format`: SQLite's `-wal` file
//! - `journal_format`: SQLite's `-journal` file
//! - `btree`, `reserved`: the pages of SQLite's database file

pub mod batch;
pub mod btree;
pub(crate) mod first_page;
pub mod journal_format;
pub(crate) mod layout;
pub mod meta;
pub mod record;
pub(crate) mod reserved;
pub(crate) mod snapshot_state;
pub(crate) mod types;
pub mod wal_format;
