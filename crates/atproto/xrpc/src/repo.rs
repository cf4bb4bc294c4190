//! The `com.atproto.repo` methods, which read and write records.

mod input;
mod read;
mod write;

pub use input::fuzz_write;
pub use read::{describe_repo, get_record, list_records};
pub use write::{apply_writes, create_record, delete_record, put_record};
