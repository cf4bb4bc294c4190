//! Replicates a database that stock SQLite writes, by reading its files from another process
//! (`docs/internals/capture.md`).
//!
//! The application's file is the *source*. Each of its transactions becomes a commit of the *mirror*, a private bound
//! database that replicates like any other.
//!
//! `source` reads the files through `platform`. `start` makes the two equal, and `run` keeps them so, as `decide` says.

mod access;
mod advice;
mod blank;
mod catalog_stream;
mod closed;
mod context;
mod decide;
mod departure;
mod directory;
mod end;
mod entries;
mod faults;
mod folder;
mod gaps;
mod health;
mod lines;
mod mirror;
mod moved_file;
mod offline;
mod options;
mod pending;
mod platform;
mod record_streams;
mod recovery;
mod retention;
mod run;
mod setup;
mod source;
mod spares;
mod start;
mod status;
mod stream_end;
mod unfinished;
mod unused_binding;
mod writer;

pub use crate::formats::first_page::has_later_format;
pub use crate::remote::handover::copies::host_name;
pub use crate::remote::replicator::pacer::Pacer;
pub use crate::remote::replicator::retry::Deadline;
pub use crate::sys::words::counted;
pub use access::{
    DirectoryAccess, Original, copy_access, create_directories, forget_access, restore_journal_mode, umask_for_restore,
};
pub use advice::{describe_stop, key_flag, quoted};
pub use blank::find_blank_end;
pub use catalog_stream::CatalogStream;
pub use decide::{evidence, hold, locks, machine};
pub use departure::{
    Departure, abandon_successor, delete_outdated, delete_outdated_copy, discard_moved_mirror,
    has_only_outdated_mirror, is_copied_successor, is_only_downloaded, is_unlogged_successor, is_unsent_successor,
    record_reused_name, set_aside_after_rollback, was_killed_in_place,
};
pub use directory::{DirectoryStream, StartLine};
pub use entries::is_captures_name;
pub use faults::is_interference;
pub use folder::UnusedFolder;
pub use gaps::Gap;
pub use health::{Condition, Health};
pub use mirror::history::recode_history;
pub use mirror::turn::UnsentReplacement;
pub use offline::{
    awaits_first_upload, differing_pages, explain_stop, is_open, log_changes, mirror_of, move_to_extension, source_of,
};
pub use options::{CaptureError, Event, Options, Retention};
pub use pending::PendingStart;
pub use record_streams::record_content_type;
pub use run::handle::{Capture, Finished, Sidecar};
pub use run::lingering::ReplacedFile;
pub use run::precedence::EarlierCommits;
pub use run::worker::full_comparisons;
pub use setup::{ClaimGuard, FileGuard, ReplacementGuard, Setup, Usage};
pub use source::read_published;
pub use start::Started;
pub use start::stream::holds_database;
pub use status::status;
pub use stream_end::StreamEnd;
pub use unfinished::{UnfinishedCopy, awaits_first_commit, has_copier, has_writer, may_have_transaction};
pub use writer::{Findings, RollbackRecord, WriterRecord, WriterStream};
