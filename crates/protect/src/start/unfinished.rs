//! What a start does about a move or a rollback that was interrupted.

use crate::config::{Catalog, Config, IfEmpty};
use crate::error::{Error, Result};
use crate::ownership::Ownership;
use crate::record::unfinished_move;
use highwater_sqlite::capture::WriterRecord;

/// The command may still be running. It gives way at its next step, but can fail one attempt before that.
const ROLLBACK_ATTEMPTS_MAX: usize = 2;

/// The old URL may have later commits than the copies here.
pub(super) fn refuse_during_move(url: &str, record: &WriterRecord, config: &Config) -> Result<()> {
    match unfinished_move(url, record) {
        Some(text) if !config.options.adopt && config.if_empty != IfEmpty::Start => Err(Error::EmptyStart(format!(
            "{text}. To begin with only what has arrived, start once with --start-empty"
        ))),
        _ => Ok(()),
    }
}

/// Returns the record afterwards. A rollback that stays unfinished there becomes the run's verdict.
pub(super) fn finish_rollback(
    catalog: &dyn Catalog,
    ownership: &Ownership,
    record: WriterRecord,
) -> Result<WriterRecord> {
    let url = &ownership.url;
    if record.rollback.as_ref().is_none_or(|rollback| rollback.finished || rollback.is_adoption) {
        return Ok(record);
    }
    for _ in 0..ROLLBACK_ATTEMPTS_MAX {
        let Err(error) = catalog.finish_rollback(url) else { break };
        log!("warning: cannot finish the interrupted rollback of {url}: {error}");
    }
    ownership.check_again()
}
