//! Startup work before serving: finishing a restore, and sending the account events that relays have not received.
//!
//! It runs whenever this node starts to lead the PDS. The *restore marker* is a file that says that the directory was
//! restored from a backup. The *floor file* and the *witness files* record the highest issued firehose sequence number
//! outside the WAL, so that no number is reused.

mod restore;

use crate::blocks::AccountBlocks;
use crate::directory::{exists, remove};
use crate::error::{CommitError, OpenError};
use crate::layout::read_floor;
use crate::shared::Shared;
use crate::worker::{STARTUP_BATCH_MAX, Worker};
use bytes::Bytes;
use highwater_node::pds::Group;
use highwater_pds::boot::{self, Warning};
use highwater_pds::{Account, Draft, Fact};
use std::path::PathBuf;
use std::sync::atomic::Ordering;

/// A restore that this startup began or resumed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Restored {
    /// The restore's ID.
    pub id: u64,
    /// The number of accounts announced to relays.
    pub accounts: u64,
    /// Whether an earlier startup had begun it.
    pub resumed: bool,
    /// The path of the report. It lists every account announced as active, so that the operator can repeat erasures
    /// made after the backup.
    pub report: PathBuf,
}

/// What happened at startup, for the operator.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Boot {
    /// WAL records replayed.
    pub replayed: u64,
    /// Events added to the firehose.
    pub frames: u64,
    /// Accounts that had unannounced changes.
    pub announced: u64,
    /// The restore, if there was a restore marker.
    pub restored: Option<Restored>,
    /// Inconsistencies found. The server does not act on them.
    pub warnings: Vec<String>,
    /// Relays must be asked to crawl, by the server or by `highwater pds announce`.
    pub relay_poke_pending: bool,
    /// Orphan blob files removed.
    pub blobs_removed: u64,
}

/// Runs the startup work, before this node serves the PDS as its leader.
pub(crate) fn run(worker: &mut Worker, group: &Group, is_replicated: bool) -> Result<Boot, OpenError> {
    let shared = worker.shared.clone();
    let before = shared.state().events.count;
    let mut boot = Boot::default();
    reconcile_marker(worker, group, is_replicated)?;
    let floor = read_floor(&*shared.disk, &shared.paths)?;
    // Reuse the latest record's timestamp, so that a backup does not appear younger than it is.
    let missed = {
        let state = shared.state();
        boot::floor(&state.sequence, floor, state.newest)
    };
    if let Some(draft) = missed {
        worker.commit_sync(vec![draft])?;
    }
    crate::backup::begin_log(worker)?;
    // In a cluster, this node's witness files do not record what other leaders did.
    if !is_replicated {
        warn(worker, &mut boot)?;
    }
    boot.restored = restore::run(worker, &mut boot)?;
    // A restore completed in this run leaves nothing to announce, but one completed in an earlier run may.
    boot.announced += announce_unless_full(worker, &mut boot)?;
    let has_blob_files = sweep_blobs(&shared, &mut boot)?;
    record_startup(worker)?;
    remove(&*shared.disk, &shared.paths.replace())?;
    // On a full disk, the background job tries again.
    let is_ready = !has_blob_files && shared.record_ready().is_ok();
    shared.queue.end_error().map_or(Ok(()), Err)?;
    shared.is_ready.store(is_ready, Ordering::Release);
    let state = shared.state();
    boot.frames = state.events.count - before;
    boot.relay_poke_pending = state.poke_pending;
    let announced_count = state.accounts.values().filter(|account| account.position().is_some()).count() as u64;
    if announced_count > shared.options.account_limit {
        boot.warnings.push(format!(
            "this PDS has {announced_count} announced accounts, but relays accept {} per host; ask their operators for a higher \
             limit",
            shared.options.account_limit
        ));
    }
    drop(state);
    log(&boot);
    Ok(boot)
}

/// Removes the restore marker if the cluster has lost no writes, and creates it if the Raft group needs a restore.
fn reconcile_marker(worker: &Worker, group: &Group, is_replicated: bool) -> Result<(), OpenError> {
    let (disk, paths) = (&*worker.shared.disk, &worker.shared.paths);
    if is_replicated && group.is_ready {
        // Only this node's files were restored, and its replica has been rebuilt from the others since.
        remove(disk, &paths.note())?;
        remove(disk, &paths.marker())?;
    } else if group.needs_restore && !exists(disk, &paths.marker())? {
        crate::files::replace(disk, &paths.marker(), b"").map_err(OpenError::io(&paths.marker()))?;
    }
    Ok(())
}

/// Closes uploads that an earlier process or leader left open, and removes the files that no blob needs. Returns
/// whether blob files of layout 1 remain to be imported.
fn sweep_blobs(shared: &Shared, boot: &mut Boot) -> Result<bool, OpenError> {
    let uploads = shared.storage.inspect(|machine, _| Vec::from_iter(machine.uploads()));
    for upload in uploads.ok_or(CommitError::NotLeader)? {
        shared.end_upload(upload);
    }
    let rows = shared.blobs_in_files().ok_or(CommitError::NotLeader)?;
    let swept = shared.blob_files.sweep(&rows).map_err(|error| OpenError::Blobs(error.to_string()))?;
    boot.blobs_removed = swept.removed;
    if let Some((account, cid)) = swept.missing.first() {
        boot.warnings.push(format!(
            "{} blob files are missing, starting with {cid} of account {}; restore the `blobs` directory from a \
             backup",
            swept.missing.len(),
            account.0
        ));
    }
    Ok(rows.values().map(|blobs| blobs.0.len()).sum::<usize>() > swept.missing.len())
}

fn log(boot: &Boot) {
    for warning in &boot.warnings {
        tracing::warn!(event = "boot_warning", warning, "see docs/pds/backup.md");
    }
    if let Some(restored) = &boot.restored {
        tracing::info!(
            event = "restored",
            id = %format!("{:016x}", restored.id),
            accounts = restored.accounts,
            resumed = restored.resumed,
            report = %restored.report.display(),
            "restore complete: read the report, repeat any erasures made since the backup, and run `highwater pds \
             announce`"
        );
    }
    if boot.relay_poke_pending {
        tracing::info!(event = "relay_poke_pending", "a crawl request is pending: run `highwater pds announce`");
    }
    tracing::info!(event = "pds_opened", frames = boot.frames, announced = boot.announced, "PDS opened");
}

/// Like [`announce`], but a full disk only causes a warning. The account's next change or the next startup sends the
/// events.
fn announce_unless_full(worker: &mut Worker, boot: &mut Boot) -> Result<u64, OpenError> {
    match announce(worker) {
        Err(OpenError::Unsettled(CommitError::Full)) => {
            let due = boot::due(&worker.shared.state()).count();
            boot.warnings.push(format!(
                "cannot announce {due} accounts to relays because the disk is full; free some space and restart"
            ));
            Ok(0)
        }
        result => result,
    }
}

/// Sends the events for every unannounced change, and returns the number of accounts.
pub(crate) fn announce(worker: &mut Worker) -> Result<u64, OpenError> {
    let shared = worker.shared.clone();
    let due: Vec<Account> = boot::due(&shared.state()).cloned().collect();
    for accounts in due.chunks(STARTUP_BATCH_MAX) {
        let mut drafts = Vec::with_capacity(accounts.len());
        for account in accounts {
            let block = head_block(worker, account)?;
            let draft = boot::draft(account, block.as_ref(), shared.now());
            // This fails only on a corrupt commit block. Do not report it as a restore error: there is no marker.
            let corrupt = |error: highwater_pds::Refused| OpenError::Damaged {
                path: shared.paths.store(),
                what: format!("{}: {error}", account.did),
            };
            drafts.extend(draft.map_err(corrupt)?);
        }
        worker.commit_sync(drafts)?;
    }
    Ok(due.len() as u64)
}

/// The block of the account's latest commit, if relays need a `#sync` event for it.
fn head_block(worker: &Worker, account: &Account) -> Result<Option<Bytes>, OpenError> {
    let Some(cid) = account.unannounced_head() else { return Ok(None) };
    let slot = worker.shared.slots.get(account.id);
    let blocks = AccountBlocks::open(&worker.shared, &slot, account.blocks).and_then(|blocks| blocks.get(&cid));
    blocks.map(Some).map_err(|error| OpenError::Damaged { path: worker.shared.paths.store(), what: error.to_string() })
}

/// Collects warnings about the clock and the witness files. None prevents startup, not even an unreadable witness.
fn warn(worker: &Worker, boot: &mut Boot) -> Result<(), OpenError> {
    let shared = &worker.shared;
    boot.warnings.extend(shared.witnesses.unread());
    let marked = shared.disk.exists(&shared.paths.marker()).map_err(OpenError::io(&shared.paths.marker()))?;
    let witnesses = shared.witnesses.outside().into_iter().chain(shared.witnesses.beside());
    for warning in boot::warnings(&shared.state(), witnesses, shared.now()) {
        // With a restore marker, the operator already knows about the rollback.
        if !marked || matches!(warning, Warning::ClockBehind(_)) {
            boot.warnings.push(warning.to_string());
        }
    }
    Ok(())
}

/// Records this startup in the witness files. It is also logged in the WAL, but only if an external witness is
/// configured.
fn record_startup(worker: &mut Worker) -> Result<(), OpenError> {
    let shared = worker.shared.clone();
    if shared.options.witness_path.is_some() {
        let nonce = shared.random_u64();
        match worker.commit_sync(vec![Draft::new(shared.now()).fact(Fact::Booted(nonce))]) {
            // On a full disk the witness keeps the previous startup's nonce, which the state still knows.
            Ok(()) | Err(CommitError::Full) => {}
            Err(error) => return Err(error.into()),
        }
    }
    shared.write_witnesses();
    Ok(())
}
