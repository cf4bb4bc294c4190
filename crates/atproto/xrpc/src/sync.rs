//! The `com.atproto.sync` methods, which relays and archivers use.

mod export;
mod status;

pub(crate) use export::export_repository;
pub use export::{get_blocks, get_checkout, get_record, get_repo};
pub use status::{get_head, get_latest_commit, get_repo_status, list_repos};
