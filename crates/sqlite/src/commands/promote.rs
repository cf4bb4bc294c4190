//! `highwater db promote`: makes a standby the writer, without a write.

use crate::commands::push::system_sqlite;
use crate::frontend::capture::quoted;
use crate::frontend::host::{self, VFS_NAME};
use crate::frontend::vfs::database::Applied;
use crate::frontend::vfs::failure::Failure;
use crate::frontend::vfs::follower::Follower;
use crate::frontend::vfs::registry::Settings;
use crate::local::engine::{Engine, OpenError, OpenOptions, Role};
use crate::local::shared::Word;
use crate::remote::handover::copies;
use crate::remote::handover::standby::Standby;
use crate::remote::repair::RepairError;
use crate::remote::replicator::errors::cause_suffix;
use crate::remote::replicator::report::Report as Trouble;
use highwater_api::copies::{Intent, Report};
use highwater_client::Options;
use highwater_client::code::{Code, Coded as _};
use std::path::Path;

/// A file that owns its stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Promoted {
    /// `false` if it already did.
    pub changed: bool,
    /// The writer's epoch.
    pub epoch: u64,
    /// The database's last commit.
    pub commit: u64,
}

/// Lets the current writer finish and step down, and claims the stream. The application may have the file open. The key
/// and certificates come from the environment.
/// # Errors
/// `replica`, `unavailable`, `busy`, or why the database does not open or has stopped.
pub fn promote(path: &Path) -> Result<Promoted, RepairError> {
    let options = OpenOptions { sync_close_ms: 0, ..OpenOptions::default() };
    let engine = match Engine::open(host::registry().disk().clone(), path, options) {
        Err(OpenError::Busy { .. }) => return promote_open(path),
        opened => opened?,
    };
    let standby = Standby::new(engine.clone(), Box::new(Options::from_environment));
    let result = run(&engine, &standby, || {
        let identity = Report { planned: true, ..copies::identify(&engine) };
        let _failed = standby.acquire(&identity);
        standby.announce(&Report { intent: Intent::Close, ..identity });
        Ok(())
    });
    engine.close();
    result
}

fn promote_open(path: &Path) -> Result<Promoted, RepairError> {
    let busy = |failure: Failure| {
        let text = Some(failure.text).filter(|text| !text.is_empty());
        RepairError::refused(Code::Busy, text.unwrap_or_else(|| "a transaction holds the write lock".to_owned()))
    };
    let registry = host::registry();
    let database = registry.open(path, &Settings { sync_close_ms: Some(0), ..Settings::default() }).map_err(busy)?;
    let standby = Standby::new(database.engine.clone(), Box::new(Options::from_environment));
    let result = run(&database.engine, &standby, || {
        if database.promote().map_err(busy)? == Applied::NoIndex {
            let text = "the application has not read the database yet; try again, or install libsqlite3";
            let api = system_sqlite().ok_or_else(|| RepairError::refused(Code::Busy, text.to_owned()))?;
            Follower { api, vfs: VFS_NAME, registry: registry.clone(), database: database.clone() }
                .with_connection(|_| ());
            database.promote().map_err(busy)?;
        }
        Ok(())
    });
    registry.close_and_forget(&database);
    result
}

fn run(
    engine: &Engine,
    standby: &Standby,
    take_over: impl FnOnce() -> Result<(), RepairError>,
) -> Result<Promoted, RepairError> {
    if engine.role() == Role::Replica {
        return Err(RepairError::refused(
            Code::Replica,
            "a replica cannot write; start it with the role failover".into(),
        ));
    }
    // An owner may not have heard yet that it was replaced.
    let mut is_owner = !engine.is_standby() && standby.confirm_ownership();
    let changed = engine.is_standby();
    if changed {
        let before = engine.shared.get(Word::Takeovers);
        take_over()?;
        is_owner = engine.shared.get(Word::Takeovers) > before || !engine.is_standby();
    }
    if let Some(reason) = engine.stop_reason() {
        return Err(RepairError::refused(reason.code.kind(), reason.text));
    }
    if !is_owner {
        let trouble = cause_suffix(&Trouble::load(&engine.shared).trouble());
        if !engine.is_standby() && engine.pending_bytes() > 0 {
            let is_new = engine.progress().acknowledged_lsn == 0;
            let state = if is_new { "the stream has no commit yet" } else { "this file has unsent commits" };
            let file = quoted(engine.layout().database.display());
            let text = format!("{state}{trouble}. `highwater db push {file}` sends what the file has, as the writer");
            return Err(RepairError::refused(Code::Unavailable, text));
        }
        return Err(RepairError::refused(
            Code::Unavailable,
            format!(
                "cannot make this file the writer{trouble}. If the current writer is still sending or keeps a \
                 transaction open, try again or stop it; see `highwater db status`"
            ),
        ));
    }
    let progress = engine.progress();
    Ok(Promoted { changed, epoch: progress.epoch, commit: progress.last_lsn })
}
