//! Reports a database's state to the server, and keeps what that says about the other copies for the status.

use crate::local::engine::{Engine, Role};
use crate::local::outbox::schema::Stamp;
use crate::local::shared::{Lock, origin};
use crate::remote::branch::split_url;
use crate::remote::replicator::StreamError;
use crate::remote::replicator::connect::RemoteStream;
use crate::remote::replicator::machine::Condition;
use crate::remote::replicator::report::Report as Trouble;
use highwater_api::copies::{self, Exchange, Report, Update, View};
use highwater_disk::OpenMode;
use percent_encoding::percent_decode_str;
use std::ffi::CStr;
use std::io;

/// The least time between two reports of a file with the role `single`.
pub(crate) const INTERVAL_MS: u64 = 10_000;

/// The name under which this machine appears as a writer.
#[must_use]
pub fn host_name() -> String {
    let mut name = [0_u8; 256];
    // SAFETY: the buffer is one byte longer than the given length, so it ends in NUL.
    unsafe { libc::gethostname(name.as_mut_ptr().cast(), name.len() - 1) };
    CStr::from_bytes_until_nul(&name).unwrap_or_default().to_string_lossy().into_owned()
}

/// The parts of a database's report that do not change while it is open at one URL.
pub(crate) fn identify(engine: &Engine) -> Report {
    let binding = engine.binding();
    let path = split_url(&binding.url).1;
    // Containers that share a file may differ in host name and path, but not in its inode or the kernel's boot ID.
    let file = engine.disk().open(&engine.layout().meta, OpenMode::Read).ok();
    let file = file.and_then(|file| origin(engine.disk(), &*file)).unwrap_or(0);
    let suffix = engine.copy_id_suffix.get().copied().unwrap_or_default();
    Report {
        path: percent_decode_str(path.strip_prefix("/v1/stream/").unwrap_or(path)).decode_utf8_lossy().into_owned(),
        id: format!("{}-{:08x}{suffix}", Stamp::source_of(binding.lineage), file as u32),
        incarnation: binding.incarnation.get(),
        role: match engine.role() {
            Role::Single => copies::Role::Single,
            Role::Replica => copies::Role::Replica,
            Role::Failover => copies::Role::Failover,
        },
        ..Report::default()
    }
}

/// Adds the database's current state to what [`identify`] returned.
pub(crate) fn report(engine: &Engine, identity: &Report) -> Report {
    // On both sides, because a handover may begin or end in between.
    let was_switching = engine.shared.is_locked(Lock::Handover);
    let progress = engine.progress();
    let switching = was_switching || engine.shared.is_locked(Lock::Handover);
    Report {
        epoch: progress.epoch,
        switching,
        offset: progress.stream_end.0,
        commit: progress.acknowledged_lsn,
        unsent: progress.epoch > 0 && progress.acknowledged < progress.confirmed_end,
        error: Some(Trouble::load(&engine.shared).trouble())
            .filter(|trouble| !trouble.is_empty())
            .or_else(|| identity.error.clone()),
        ..identity.clone()
    }
}

/// Returns `None` for a bucket, and if the server or a proxy before it does not serve this request.
pub(crate) fn exchange(remote: &RemoteStream, exchange: &Exchange) -> Result<Option<Update>, StreamError> {
    if !remote.transport().has_server {
        return Ok(None);
    }
    let url = remote.url();
    let answer = remote.with_retries(|| remote.stream.client().exchange_copies(split_url(&url).0, exchange));
    if answer.as_ref().is_err_and(|error| error.condition() == Some(Condition::Rejected))
        && let Err(cause @ StreamError::NoServerIdentity { .. }) = remote.find()
    {
        return Err(cause);
    }
    Ok(answer?.done())
}

/// Sends one report. Returns `None` if the server does not track the database.
pub(crate) fn send(remote: &RemoteStream, report: Report, wait_ms: u64) -> Result<Option<View>, StreamError> {
    let request = Exchange { host: host_name(), reports: vec![report], wait_ms, ..Exchange::default() };
    let mut update = exchange(remote, &request)?.unwrap_or_default();
    if update.lost.is_empty() {
        return Ok(update.databases.pop());
    }
    Err(StreamError::unavailable(remote.url(), "its group has no leader"))
}

/// Stores the copies for the status. It writes in place, which needs no sync and works on a full disk.
pub(crate) fn store(engine: &Engine, view: Option<&View>) {
    let write = || -> io::Result<()> {
        let mut bytes = serde_json::to_vec(view.map_or(&[][..], |view| &view.copies))?;
        let file = engine.disk().open(&engine.layout().copies(), OpenMode::Create)?;
        bytes.resize(bytes.len().max(file.length()? as usize), b' ');
        file.write_at(&bytes, 0)
    };
    if engine.stop_reason().is_none() && engine.is_at_original_path() {
        // The next change writes it again.
        drop(write());
    }
}
