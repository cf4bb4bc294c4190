//! What capture stores beside the mirror, to decide at the next start whether the source continues it
//! (`docs/formats/capture.md`).

use super::context::{Context, Result};
use super::os::Identity;
use crate::local::engine::open::bytes_of;
use crate::local::settings;
use crate::sys::json_file::read_json;
use highwater_disk::{File, OpenMode};
use serde::{Deserialize, Serialize};
use std::io;
use std::sync::Arc;
use std::time::UNIX_EPOCH;

const VERSION: u32 = 1;
const FILE: &str = "state.json";
/// One MiB of checksums.
const HISTORY_COMMITS: u64 = 1 << 17;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct State {
    version: u32,
    /// The file that the mirror follows. `None` if there has been none.
    pub source: Option<Identity>,
    /// Another program has written over that file.
    pub overwritten: bool,
    /// The capture folder. It changes too if the whole directory is copied.
    pub folder: Option<Identity>,
    /// The boot in which capture last ran, unless it ended in order.
    pub open_in_boot: Option<String>,
    /// The source's modification time after capture closed it.
    pub closed_ns: Option<u64>,
    /// Set while the mirror may be ahead of the source: its database checksum before it caught up.
    pub base_checksum: Option<u64>,
    /// Why commits are not being captured.
    pub condition: Option<String>,
}

impl State {
    pub fn load(context: &Context) -> Result<Self> {
        let path = context.folder.join(FILE);
        let why = match read_json(&*context.disk, &path).and_then(|json| Ok(serde_json::from_value::<Self>(json)?)) {
            Ok(state) if state.version == VERSION => return Ok(state),
            Ok(state) => format!("its version is {}, which needs a newer release", state.version),
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Self::default()),
            Err(error) => error.to_string(),
        };
        Err(context
            .error("capture_state", format!("cannot be captured, because {} is unreadable: {why}", path.display())))
    }

    pub fn save(&self, context: &Context) -> io::Result<()> {
        let text = serde_json::to_string(&Self { version: VERSION, ..self.clone() })?;
        settings::replace(&*context.disk, &context.folder.join(FILE), &text)
    }

    pub fn update(context: &Context, change: impl FnOnce(&mut Self)) -> Result<()> {
        let mut state = Self::load(context)?;
        change(&mut state);
        Ok(state.save(context)?)
    }

    /// The state of a mirror that follows this file from now on.
    pub fn following(context: &Context, source: Option<Identity>) -> Self {
        Self { source, folder: Identity::at(&context.folder), open_in_boot: Some(boot()), ..Self::default() }
    }

    /// Records an orderly end. `is_closed` says that the source is synced, has no `-wal`, and equals the mirror.
    pub fn mark_ended(context: &Context, is_closed: bool) -> Result<()> {
        Self::update(context, |state| {
            state.open_in_boot = None;
            state.closed_ns = modified_ns(context).filter(|_| is_closed);
            state.condition = None;
        })
    }

    pub fn is_source_unchanged(&self, context: &Context) -> bool {
        let has_no_wal = bytes_of(&*context.disk, &context.source.sidecar("-wal")).is_ok_and(|bytes| bytes == 0);
        has_no_wal && self.closed_ns.is_some() && self.closed_ns == modified_ns(context)
    }

    pub fn may_have_lost_power(&self) -> bool {
        self.open_in_boot.as_ref().is_some_and(|earlier| *earlier != boot())
    }
}

fn boot() -> String {
    highwater_disk::Disk::boot_uuid(&highwater_disk::OsDisk::default()).unwrap_or_default().trim().to_owned()
}

pub(super) fn modified_ns(context: &Context) -> Option<u64> {
    let modified = context.source.database.metadata().ok()?.modified().ok()?;
    Some(modified.duration_since(UNIX_EPOCH).ok()?.as_nanos() as u64)
}

/// The database checksums of recent commits, by which an old copy of the source is recognized.
pub(super) struct History(Arc<dyn File>);

impl History {
    pub fn open(context: &Context) -> io::Result<Self> {
        context.disk.open(&context.folder.join("history"), OpenMode::Create).map(Self)
    }

    /// Records consecutive commits. A lost entry only weakens a check, so nothing is synced and errors are ignored.
    pub fn record(&self, first_lsn: u64, mut checksums: &[[u8; 8]]) {
        let mut slot = first_lsn % HISTORY_COMMITS;
        while !checksums.is_empty() {
            let (part, rest) = checksums.split_at(checksums.len().min((HISTORY_COMMITS - slot) as usize));
            drop(self.0.write_at(part.as_flattened(), slot * 8));
            checksums = rest;
            slot = 0;
        }
    }

    pub fn contains(&self, checksum: u64) -> io::Result<bool> {
        let mut entries = vec![[0; 8]; HISTORY_COMMITS as usize];
        self.0.read_at(entries.as_flattened_mut(), 0)?;
        Ok(entries.contains(&checksum.to_le_bytes()))
    }
}
