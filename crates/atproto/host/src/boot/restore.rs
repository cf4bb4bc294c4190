//! The first startup after a restore from a backup, which the restore marker file triggers.
//!
//! It raises the sequence floor, so that new firehose events are numbered above any issued after the backup. It then
//! announces every account to relays, and removes the marker.

use crate::boot::{Boot, Restored, announce};
use crate::error::OpenError;
use crate::files;
use crate::layout::encode_floor;
use crate::shared::Shared;
use crate::transaction::key;
use crate::worker::{STARTUP_BATCH_MAX, Worker};
use highwater_base::planted::{Bug, active};
use highwater_pds::boot::Warning;
use highwater_pds::restore::{self, Announced, Lost, Marker, Plan};
use highwater_pds::{Account, Draft, Fact, Part, Signer};
use highwater_repo::Tid;
use std::io::ErrorKind;
use std::path::PathBuf;

fn stop(error: impl std::fmt::Display) -> OpenError {
    OpenError::Restore(error.to_string())
}

/// Starts or resumes a restore if the restore marker exists.
pub(crate) fn run(worker: &mut Worker, boot: &mut Boot) -> Result<Option<Restored>, OpenError> {
    let shared = worker.shared.clone();
    let Some((id, marker)) = read_marker(&shared)? else { return Ok(None) };
    let (plan, lost) = {
        let state = shared.state();
        let lost = Lost::new(&state, &marker, shared.witnesses.outside(), shared.witnesses.beside());
        (Plan::new(&state, id, lost, shared.now()).map_err(stop)?, lost)
    };
    if let Plan::Begin { floor, rev_min } = plan {
        begin(worker, id, floor, rev_min)?;
        if !lost.is_told {
            boot.warnings.push(Warning::NumbersUntold.to_string());
        }
    }
    if active(Bug::RemoveMarkerEarly) {
        remove_marker(&shared)?;
    }
    if plan != Plan::AlreadyDone {
        persist_floor(&shared)?;
        announce_accounts(worker, id)?;
        if let (true, Plan::Begin { floor, .. }) = (active(Bug::RaiseFloorLate), &plan) {
            worker.commit_sync(vec![Draft::new(shared.now()).fact(Fact::Floor(*floor))])?;
        }
        boot.announced = announce(worker)?;
        worker.commit_sync(vec![restore::done(id, shared.now())])?;
    }
    let report = write_report(&shared, id, boot)?;
    remove_marker(&shared)?;
    let accounts = shared.state().restore.as_ref().map_or(0, |restore| restore.progress.len() as u64);
    Ok(Some(Restored { id, accounts, resumed: !matches!(plan, Plan::Begin { .. }), report }))
}

/// Reads the marker. A marker without an ID is given one first, so that a restart resumes the same restore.
fn read_marker(shared: &Shared) -> Result<Option<(u64, Marker)>, OpenError> {
    let path = shared.paths.marker();
    let Some(bytes) = files::read(&*shared.disk, &path).map_err(OpenError::io(&path))? else { return Ok(None) };
    let mut marker = Marker::parse(&bytes).map_err(stop)?;
    if let Some(id) = marker.id {
        return Ok(Some((id, marker)));
    }
    let id = shared.random_u64();
    marker.id = Some(id);
    files::replace(&*shared.disk, &path, marker.to_string().as_bytes()).map_err(OpenError::io(&path))?;
    Ok(Some((id, marker)))
}

/// Logs the new sequence floor, which must be durable before any event is numbered.
fn begin(worker: &mut Worker, id: u64, floor: u64, rev_min: Option<Tid>) -> Result<(), OpenError> {
    let mut begin = restore::begin(id, floor, rev_min, worker.shared.now());
    if active(Bug::RaiseFloorLate) {
        begin.parts.retain(|part| !matches!(part, Part::Fact(Fact::Floor(_))));
    }
    Ok(worker.commit_sync(vec![begin])?)
}

/// Copies the logged floor to the floor file and the witness files before any event is numbered. This also runs on
/// resume, because the previous run may have crashed just before it.
fn persist_floor(shared: &Shared) -> Result<(), OpenError> {
    let (floor, path) = (shared.state().sequence.ceiling(), shared.paths.floor());
    files::replace(&*shared.disk, &path, &encode_floor(floor)).map_err(OpenError::io(&path))?;
    shared.write_witnesses();
    Ok(())
}

/// Announces every remaining account, in batches that share one sync.
fn announce_accounts(worker: &mut Worker, id: u64) -> Result<(), OpenError> {
    let shared = worker.shared.clone();
    let (left, rev_min) = {
        let state = shared.state();
        let left: Vec<Account> = restore::left(&state, id).chain(restore::unannounced(&state)).cloned().collect();
        (left, state.rev_min())
    };
    for accounts in left.chunks(STARTUP_BATCH_MAX) {
        let mut drafts = Vec::with_capacity(accounts.len());
        for account in accounts {
            let slot = shared.slots.get(account.id);
            let key = key(&shared, &slot, account).map_err(stop)?;
            let signer = Signer { key, clock_id: shared.clock_id, rev_min };
            let draft = restore::account(account, id, &signer, shared.now());
            drafts.push(draft.map_err(stop)?.unwrap_or_else(|| restore::supersede(account, &signer, shared.now())));
        }
        worker.commit_sync(drafts)?;
    }
    Ok(())
}

/// Writes the list of accounts announced as active. On a full disk the list goes to the server log instead, and startup
/// continues because the events are already durable.
fn write_report(shared: &Shared, id: u64, boot: &mut Boot) -> Result<PathBuf, OpenError> {
    let path = shared.paths.report(id);
    // DIDs and handles have no character that JSON escapes.
    let row = |Announced { did, handle, commit, rev, .. }: &Announced| {
        format!(r#"    {{"did": "{did}", "handle": "{handle}", "commit": "{commit}", "rev": "{rev}"}}"#)
    };
    let announced = restore::report(&shared.state());
    let rows: Vec<String> = announced.iter().map(row).collect();
    let at = shared.now();
    let text = format!(
        "{{\n  \"restore\": \"{id:016x}\",\n  \"at\": \"{at}\",\n  \"active\": [\n{}\n  ]\n}}\n",
        rows.join(",\n")
    );
    match files::replace(&*shared.disk, &path, text.as_bytes()) {
        Err(error) if matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) => {
            for Announced { did, handle, rev, .. } in announced {
                tracing::warn!(event = "restored_active", did, handle, %rev, "the restore announced this account as active");
            }
            boot.warnings.push(format!(
                "cannot write {} because the disk is full; the `restored_active` log events list the accounts \
                 announced as active",
                path.display()
            ));
        }
        written => written.map_err(OpenError::io(&path))?,
    }
    Ok(path)
}

/// Removes the marker. This is the last step, so that a crash at any earlier point resumes the restore.
fn remove_marker(shared: &Shared) -> Result<(), OpenError> {
    let path = shared.paths.marker();
    files::remove(&*shared.disk, &path).map_err(OpenError::io(&path))
}
