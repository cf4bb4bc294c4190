//! What capture stores beside the mirror, to decide at the next start whether the source continues it
//! (`docs/formats/capture.md`).

use crate::formats::meta::Meta;
use crate::frontend::capture::access::{Access, Handling};
use crate::frontend::capture::context::{Context, Result};
use crate::frontend::capture::entries::with_write_access;
use crate::frontend::capture::platform::os::{Identity, Version};
use crate::local::bind::{Lineage, bound_to};
use crate::local::engine::open::bytes_of;
use crate::local::log::is_out_of_descriptors;
use crate::local::settings;
use crate::sys::guard::lock;
use crate::sys::json_file::read_json;
use highwater_client::code::Code;
use serde::{Deserialize, Serialize};
use std::io::{self, ErrorKind};
use std::time::UNIX_EPOCH;

const VERSION: u32 = 1;
const FILE: &str = "state.json";
/// No database has this checksum, so nothing shows that a source continues a mirror with this base.
const NO_BASE: u64 = 0;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct State {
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
    /// The mirror through which the source wrote last. The stream's claims name it.
    pub lineage: Option<Lineage>,
    pub access: Option<Access>,
    #[serde(default, skip_serializing_if = "Handling::is_default")]
    pub handling: Handling,
    /// The source was seen to replace the database that has one of these checksums, and is not logged yet.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub replaces: Vec<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub closed: Option<Closed>,
    /// The application was started on the strength of `closed`, and the source has not passed its check since.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unchecked: bool,
    /// A start has found the source with its data, and the stream is not known to have acknowledged any of it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub imported: bool,
    /// The commit that has logged what `replaces` had recorded. After a start, it waits for other uploads while it is unsent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replacement: Option<u64>,
    /// The mirror's last claim in a bucket. While that is the bucket's last too, no other machine has written.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub claim: Option<String>,
}

/// The two files after an orderly end, when both had this database checksum.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Closed {
    pub source: Version,
    pub mirror: Version,
    pub checksum: u64,
}

impl State {
    /// A damaged file counts as a missing one.
    pub fn load(context: &Context) -> Result<Self> {
        let path = context.folder.join(FILE);
        let why = match read_json(&*context.disk, &path) {
            Ok(json) => match json["version"].as_u64() {
                Some(version) if version > VERSION.into() => {
                    format!("its version is {version}, which needs a newer release")
                }
                _ => return Ok(serde_json::from_value(json).unwrap_or_default()),
            },
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::InvalidData) => {
                return Ok(Self::default());
            }
            Err(error) if is_out_of_descriptors(&error) => return Err(context.naming_file(error.into())),
            Err(error) => error.to_string(),
        };
        let text = format!("cannot be captured, because {} is unreadable: {why}", path.display());
        Err(context.error(Code::CaptureState, text))
    }

    pub fn save(&self, context: &Context) -> io::Result<()> {
        // The state of the later capture is what tells a start that its file has replaced this one's.
        let has_ceded_folder = lock(&context.has_ceded_folder);
        if *has_ceded_folder {
            return Ok(());
        }
        let text = serde_json::to_string(&Self { version: VERSION, ..self.clone() })?;
        let write = || settings::replace(&*context.disk, &context.folder.join(FILE), &text);
        with_write_access(&context.folder, write)
    }

    pub fn update(context: &Context, change: impl FnOnce(&mut Self)) -> Result<()> {
        let mut state = Self::load(context)?;
        let before = state.clone();
        change(&mut state);
        if state != before {
            state.save(context)?;
        }
        Ok(())
    }

    /// The state of a mirror that follows this file from now on.
    pub fn following(context: &Context, source: Option<Identity>) -> Self {
        let binding = bound_to(&*context.disk, &context.mirror.database).ok().flatten();
        Self {
            source,
            folder: Identity::at(&context.folder),
            open_in_boot: Some(boot()),
            lineage: binding.map(|binding| binding.lineage),
            access: Access::of(context),
            ..Self::default()
        }
    }

    /// Records where the mirror is before it catches up, unless an earlier attempt has.
    pub fn record_base(&mut self, mirror: &Meta) {
        if self.base_checksum.is_none() {
            self.base_checksum = Some(mirror.checkpoint.checksum);
            self.lineage.get_or_insert(mirror.binding.lineage);
        }
        self.imported &= mirror.acknowledged_lsn == 0 || self.is_import_overtaken(mirror);
    }

    /// Whether another database has taken the stream before the first upload of the source, and has replaced the mirror.
    pub fn is_import_overtaken(&self, mirror: &Meta) -> bool {
        self.imported && self.lineage.is_some_and(|own| own != mirror.binding.lineage)
    }

    /// Records that the next mirror does not descend from the one that followed the source.
    pub fn forget_mirror(&mut self) {
        self.base_checksum = Some(NO_BASE);
        // Only the earlier mirror could tell whether its upload had ended.
        self.imported = false;
    }

    pub fn is_mirror_new(&self) -> bool {
        self.base_checksum == Some(NO_BASE)
    }

    /// Records an orderly end. With `closed_ns`, the source is synced and equalled the mirror at that modification time.
    pub fn mark_ended(context: &Context, closed_ns: Option<u64>) -> Result<()> {
        Self::update(context, |state| {
            state.open_in_boot = None;
            state.closed_ns = closed_ns;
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

pub(crate) fn modified_ns(context: &Context) -> Option<u64> {
    let modified = context.source.database.metadata().ok()?.modified().ok()?;
    Some(modified.duration_since(UNIX_EPOCH).ok()?.as_nanos() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden_states_with_optional_fields_are_read_and_written() {
        let imported = include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/golden/capture-state-imported.json"));
        let replaced = include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/golden/capture-state-replacement.json"));
        let claimed = include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/golden/capture-state-claim.json"));
        for (golden, state) in [
            (claimed, State { version: VERSION, claim: Some("ab".repeat(32)), ..State::default() }),
            (imported, State { version: VERSION, imported: true, ..State::default() }),
            (replaced, State { version: VERSION, replacement: Some(3), ..State::default() }),
        ] {
            assert_eq!(serde_json::from_str::<State>(golden).unwrap(), state);
            assert_eq!(serde_json::to_string(&state).unwrap(), golden);
        }
    }
}
