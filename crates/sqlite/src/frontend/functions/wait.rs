//! `highwater_position` and `highwater_wait`, with which a session reads its own writes on any machine.
//!
//! Language bindings wait in two steps: `highwater_wait_point` starts the call, and `highwater_sync_wait` waits.

use super::synced::{INTERRUPT_CHECK, Interrupted, check_not_stale};
use crate::frontend::host::{self, VFS_NAME};
use crate::frontend::vfs::database::Database;
use crate::frontend::vfs::failure::Failure;
use crate::frontend::vfs::follower::Follower;
use crate::local::shared::Word;
use crate::remote::handover::Position;
use crate::remote::replicator::errors::cause_suffix;
use crate::remote::replicator::report::Report;
use crate::sys::ffi::{Api, code};
use highwater_disk::memory;
use serde::{Deserialize, Serialize};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

/// A wait that has started. It ends at the token's commit or at the end of the stream, whichever comes first, so no
/// token can make it wait for a commit that does not exist.
#[derive(Serialize, Deserialize)]
pub struct WaitPoint {
    token: Option<String>,
    refresh: u64,
}

pub fn position(path: &Path) -> Result<String, Failure> {
    with(path, |database| Ok(Position::of(&database.engine).to_string()))
}

/// Returns `None` if the file already has the token's commit.
pub fn point(path: &Path, token: Option<&str>) -> Result<Option<WaitPoint>, Failure> {
    let position = token.and_then(Position::parse);
    if with(path, |database| Ok(position.is_some_and(|position| position.is_reached(&database.engine))))? {
        return Ok(None);
    }
    Ok(Some(WaitPoint { token: position.map(|position| position.to_string()), refresh: Follower::request_refresh() }))
}

pub fn wait(
    api: Api,
    path: &Path,
    token: Option<&str>,
    timeout: Duration,
    interrupted: Interrupted<'_>,
) -> Result<(), Failure> {
    let Some(point) = point(path, token)? else { return Ok(()) };
    if reach(api, path, &point, timeout, interrupted)? {
        return Ok(());
    }
    let trouble = with(path, |database| Ok(Report::load(&database.engine.shared).trouble()))?;
    let text = format!("wait_timeout: the database has not caught up with its stream{}", cause_suffix(&trouble));
    Err(Failure::new(code::ERROR, text))
}

/// Returns `false` on timeout.
pub fn reach(
    api: Api,
    path: &Path,
    point: &WaitPoint,
    timeout: Duration,
    interrupted: Interrupted<'_>,
) -> Result<bool, Failure> {
    let started = Instant::now();
    let position = point.token.as_deref().and_then(Position::parse);
    with(path, |database| {
        let follower = Follower { api, vfs: VFS_NAME, registry: host::registry().clone(), database: database.clone() };
        let progress = database.engine.shared.word(Word::Progress);
        loop {
            let seen = progress.load(SeqCst);
            database.usable()?;
            if position.is_some_and(|at| at.is_reached(&database.engine)) || follower.poll_refresh(point.refresh) {
                return Ok(true);
            }
            check_not_stale(database)?;
            if interrupted() {
                return Err(Failure::new(code::INTERRUPT, "interrupted: the database keeps catching up"));
            }
            let left = timeout.saturating_sub(started.elapsed());
            if left.is_zero() {
                return Ok(false);
            }
            memory::wait(progress, seen, left.min(INTERRUPT_CHECK));
        }
    })
}

fn with<T>(path: &Path, body: impl FnOnce(&Arc<Database>) -> Result<T, Failure>) -> Result<T, Failure> {
    host::registry().with_replication(path, |database, _| {
        database.usable()?;
        body(database)
    })
}
