//! `highwater pds mark-restored` and `forget`, which prepare a stopped server's PDS after a restore or a loss of its
//! data.
//!
//! Both write the restore marker. This file makes the next start continue above the firehose sequence numbers that were
//! already issued.

use crate::exit::{self, Status};
use crate::output;
use crate::serve::data::is_member;
use anyhow::{Context as _, Result};
use highwater_base::{Clock as _, Random as _};
use highwater_disk::{Disk, OsDisk, SystemClock, SystemRandom};
use highwater_host::MarkError;
use highwater_host::layout::Paths;
use highwater_pds::restore::REV_AHEAD_MICROS_MAX;
use highwater_pds::sequence::{RESTORE_RAISE, SEQ_MAX};
use highwater_repo::Tid;
use serde::Serialize;
use serde_json::json;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// What `--json` prints.
#[derive(Serialize)]
struct Report {
    directory: PathBuf,
    id: String,
    min_rev: Option<String>,
    min_seq: Option<u64>,
    replaced: bool,
}

/// What the operator knows about the history that was lost: the highest values that the PDS had issued.
#[derive(Debug, Clone, Copy, Default)]
pub struct Lost {
    /// The newest revision.
    pub min_rev: Option<Tid>,
    /// The highest sequence number.
    pub min_seq: Option<u64>,
}

/// Validates `--min-rev` and `--min-seq`.
///
/// # Errors
/// The revision is invalid, or too few sequence numbers would remain.
pub fn lost(min_rev: Option<&str>, min_seq: Option<u64>) -> Result<Lost> {
    let highest = SEQ_MAX - RESTORE_RAISE - 1;
    if let Some(seq) = min_seq.filter(|seq| *seq > highest) {
        let message =
            format!("--min-seq {seq} is too large: sequence numbers end at 2^53, so the maximum is {highest}");
        return Err(exit::with(Status::Wrong, message));
    }
    let min_rev = revision(min_rev)?;
    let now_micros = SystemClock::new().wall().0.saturating_mul(1_000);
    let ahead = min_rev.map_or(0, |rev| rev.micros().saturating_sub(now_micros));
    if ahead > REV_AHEAD_MICROS_MAX {
        let message = format!(
            "--min-rev is {} s ahead of this machine's clock, and relays reject revisions more than five minutes \
             ahead; set the clock, or give an earlier revision",
            ahead / 1_000_000
        );
        return Err(exit::with(Status::Wrong, message));
    }
    Ok(Lost { min_rev, min_seq })
}

/// Finds the PDS directory, given either it or the data directory.
///
/// # Errors
/// There is none.
pub fn directory(data: &Path) -> Result<PathBuf> {
    let inside = data.join("pds");
    [inside, data.to_path_buf()].into_iter().find(|directory| Paths::new(directory).layout().is_file()).ok_or_else(
        || exit::with(Status::NotFound, format!("{} has no PDS data: pds/pds.layout is missing", data.display())),
    )
}

/// Writes the marker. Returns its ID, and whether it replaced a pending one.
///
/// # Errors
/// A server has the directory open, or the marker cannot be written.
pub fn mark(directory: &Path, lost: &Lost) -> Result<(u64, bool)> {
    refuse_in_use(directory)?;
    let replaced = Paths::new(directory).marker().exists();
    let id = SystemRandom.next_u64();
    highwater_host::mark_restored(&OsDisk::private_in(directory), directory, id, (lost.min_rev, lost.min_seq))?;
    Ok((id, replaced))
}

/// On a cluster member, makes the directory replace the cluster's PDS at the next start, and prints that `effect`.
///
/// # Errors
/// The file cannot be written.
pub fn replace_in_cluster(data: &Path, effect: &str) -> Result<()> {
    if !is_member(data) {
        return Ok(());
    }
    let path = Paths::new(&data.join(crate::serve::pds::DIRECTORY)).replace();
    highwater_host::files::replace(&OsDisk::private_in(data), &path, b"")
        .with_context(|| format!("cannot write {}", path.display()))?;
    eprintln!("highwater: when this node starts, {effect}");
    Ok(())
}

/// Checks that no server has the directory open.
///
/// # Errors
/// It is in use.
pub fn refuse_in_use(directory: &Path) -> Result<()> {
    let data = directory.parent().filter(|data| data.join("lock").exists());
    if data.map(crate::serve::data::in_use).transpose()?.unwrap_or(false) {
        let message = format!("{} is in use by a running server; stop it first", directory.display());
        return Err(exit::with(Status::Later, message));
    }
    Ok(())
}

/// Parses `--min-rev`.
fn revision(text: Option<&str>) -> Result<Option<Tid>> {
    let parse = |text: &str| {
        text.parse::<Tid>().map_err(|_| {
            exit::with(
                Status::Wrong,
                format!("--min-rev: {text:?} is not a revision; expected 13 characters, such as 3m5ugaxwn2s2k"),
            )
        })
    };
    text.map(parse).transpose()
}

/// Rejects `--min-rev` and `--min-seq` on a cluster member, if the other PDS replicas would override its marker.
fn check_minimums_apply(data: &Path, lost: &Lost) -> Result<()> {
    let root = data.parent().filter(|_| data.ends_with(crate::serve::pds::DIRECTORY) && !is_member(data));
    let root = root.unwrap_or(data);
    let directory = root.join(crate::serve::pds::DIRECTORY);
    let has_minimum = lost.min_rev.is_some() || lost.min_seq.is_some();
    if !has_minimum || !is_member(root) || Paths::new(&directory).replace().exists() {
        return Ok(());
    }
    let disk: Arc<dyn Disk> = Arc::new(OsDisk::private_in(root));
    if highwater_node::pds::is_replicated(&disk, root) != Some(true) {
        return Ok(());
    }
    let min_rev = lost.min_rev.map(|rev| format!(" --min-rev {rev}")).unwrap_or_default();
    let min_seq = lost.min_seq.map(|seq| format!(" --min-seq {seq}")).unwrap_or_default();
    let (root, directory) = (root.display(), directory.display());
    let message = format!(
        "nothing was changed: the cluster replicates the PDS, so a mark on one member has no effect. Stop the PDS's \
         writers, back it up through a running node, and restore it here:\n  highwater backup URL BACKUP\n  \
         mv {directory} {directory}.old\n  highwater pds restore BACKUP/pds --data {root}{min_rev}{min_seq}\n\
         Then start this node. See docs/pds/cluster.md"
    );
    Err(exit::with(Status::Failed, message))
}

/// Marks the directory and explains what happens next.
pub fn run(data: &Path, lost: &Lost, json: bool) -> Result<()> {
    check_minimums_apply(data, lost)?;
    let directory = directory(data)?;
    let (id, replaced) = mark(&directory, lost)?;
    if directory.parent().is_some_and(is_member) && !Paths::new(&directory).replace().exists() {
        eprintln!(
            "highwater: this node is a cluster member. If the cluster replicates the PDS, the mark and its --min-seq \
             change nothing, because the other replicas are current. Use `highwater pds restore` with a new backup; \
             see docs/pds/cluster.md"
        );
    }
    let id = format!("{id:016x}");
    if json {
        let min_rev = lost.min_rev.map(|rev| rev.to_string());
        return output::json(&Report { directory, id, min_rev, min_seq: lost.min_seq, replaced });
    }
    let earlier = if replaced { " (replacing a pending marker)" } else { "" };
    println!(
        "{}: marked as restored{earlier}. The next start raises the sequence numbers and announces every account \
         again.\nAfter starting, run: highwater pds announce",
        directory.display()
    );
    Ok(())
}

/// Abandons lost accounts, so that the server starts with an empty PDS.
pub fn forget(data: &Path, min_seq: Option<u64>, yes: bool, json: bool) -> Result<()> {
    let directory = data.join(crate::serve::pds::DIRECTORY);
    refuse_in_use(&directory)?;
    if !yes {
        eprintln!("The PDS accounts that were in {} will be abandoned permanently.", directory.display());
        crate::confirm::by_word("forget", "nothing was changed")?;
    }
    let id = SystemRandom.next_u64();
    let done = highwater_host::forget(&OsDisk::private_in(data), &directory, id, min_seq);
    done.map_err(|error| match error {
        MarkError::Held { .. } => exit::with(Status::Failed, error.to_string()),
        other => other.into(),
    })?;
    replace_in_cluster(data, "it abandons the cluster's PDS only if no other node has a replica")?;
    let id = format!("{id:016x}");
    if json {
        return output::json(&json!({ "directory": directory, "id": id, "min_seq": min_seq }));
    }
    println!(
        "{}: the next start creates an empty PDS that continues above the recorded sequence numbers. After starting, \
         run: highwater pds announce",
        directory.display()
    );
    Ok(())
}

/// Whether a directory is empty or missing.
///
/// # Errors
/// I/O errors.
pub fn is_empty(directory: &Path) -> Result<bool> {
    match OsDisk::new().list(directory) {
        Ok(names) => Ok(names.is_empty()),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(true),
        Err(error) => Err(error).with_context(|| format!("cannot read {}", directory.display())),
    }
}
