//! What the restores of one database, stream or queue share. Each first restores it into a temporary rehearsal.

use super::arguments::RestoreArguments;
use super::source::{Source, failure, list_losses};
use crate::exit::{self, Status};
use crate::output::{self, Progress};
use anyhow::{Context as _, Result};
use highwater_disk::{Disk, OsDisk, SystemRandom};
use highwater_node::backup::{self, Item, Loss, RestoreError, RestoreOptions};
use serde_json::{Value, json};
use std::io::{BufWriter, Write};
use std::path::Path;
use std::sync::Arc;

pub(super) const SCRATCH_PREFIX: &str = "highwater-restore-";
/// The advice after an interruption.
pub(super) const REPEATABLE: &str = "the command can be repeated";

/// Restores an item into `data`. Returns the losses that may concern it.
pub(super) fn extract(source: &Source, item: Item, name: &str, data: &Path) -> Result<Vec<Loss>> {
    source.warn_of_rehearsal();
    let disk: Arc<dyn Disk> = Arc::new(OsDisk::private_in(data));
    let options =
        RestoreOptions { except_damaged: true, is_rehearsal: true, only: Some(item), ..RestoreOptions::default() };
    let mut progress = Progress::new("reading");
    let mut report = |bytes, total| progress.set(bytes, total);
    let outcome = backup::restore_from(source.reader(), &disk, data, &options, &mut SystemRandom, &mut report)
        .map_err(|error| match error {
            RestoreError::Absent { absent } => {
                index_failure(&format!("it lacks {}, or has only an older copy", absent.join(", ")))
            }
            RestoreError::Damaged { path, what } => index_failure(&format!("{} is corrupt: {what}", path.display())),
            other => failure(other),
        })
        .with_context(|| format!("{name} was not restored"))?;
    let is_restored = |partition: &str| outcome.contents.absent.iter().all(|absent| absent.group != partition);
    let matters = |loss: &Loss| if is_of_partition(loss) { is_restored(&loss.name) } else { loss.name == name };
    Ok(outcome.findings.losses.into_iter().filter(matters).collect())
}

/// Without the index that would list an item, `--except-damaged` cannot help.
fn index_failure(what: &str) -> anyhow::Error {
    exit::with(Status::Differs, format!("damage hides it in this backup: {what}. Choose another backup or point"))
}

/// Whether a whole partition is older than the backup, or incomplete.
pub(super) fn is_of_partition(loss: &Loss) -> bool {
    loss.kind == "partition"
}

/// Fails unless the operator has accepted damage. Otherwise returns the description of the losses, if there are any.
pub(super) fn accept_losses(name: &str, losses: &[Loss], except_damaged: bool) -> Result<Option<String>> {
    if losses.is_empty() {
        return Ok(None);
    }
    let incomplete = format!("{name} may be incomplete in this backup:{}", list_losses(losses));
    if !except_damaged {
        return Err(exit::with(Status::Differs, format!("{incomplete}\nChoose another, or pass --except-damaged")));
    }
    Ok(Some(incomplete))
}

/// Ends with status 6 if the result lacks anything.
pub(super) fn report(lacking: impl IntoIterator<Item = String>) -> Result<()> {
    let text = Vec::from_iter(lacking).join("\n");
    if text.is_empty() { Ok(()) } else { Err(exit::with(Status::Partly, text)) }
}

/// The file gets its name only when it is complete.
pub(super) fn write_file(path: &Path, write: &dyn Fn(&mut dyn Write) -> Result<()>) -> Result<()> {
    let path = std::path::absolute(path)?;
    let folder = path.parent().unwrap_or(&path);
    let file = tempfile::NamedTempFile::new_in(folder)?;
    let mut buffered = BufWriter::new(file.as_file());
    write(&mut buffered)?;
    buffered.into_inner().map_err(|error| error.into_error())?.sync_all()?;
    file.persist_noclobber(&path)?;
    Ok(OsDisk::new().sync_directory(folder)?)
}

/// Reports the result of `--to`. `fields` are further ones for `--json`, and `as_of` replaces the point's time.
pub(super) fn print_file(
    source: &Source,
    (name, file): (&str, &Path),
    as_of: Option<String>,
    mut fields: Value,
    arguments: &RestoreArguments,
) -> Result<()> {
    let bytes = file.metadata()?.len();
    if arguments.json {
        fields["path"] = json!(file);
        fields["bytes"] = bytes.into();
        fields["point"] = json!(source.point().map(|point| point.id()));
        fields["other_writers"] = json!(source.other_writers());
        return output::json(&fields);
    }
    let as_of = as_of.or_else(|| source.point().map(|point| point.to_string()));
    let as_of = as_of.map_or(String::new(), |time| format!(" as of {time}"));
    println!("{} holds {name}{as_of}: {}", file.display(), output::bytes(bytes));
    Ok(())
}
