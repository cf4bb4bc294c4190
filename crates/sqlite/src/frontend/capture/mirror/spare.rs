//! Keeps the mirror of a name open between a database and the file that replaces it.
//!
//! That file then needs no download and no claim. The mirror has no unsent commit, so dropping it loses nothing.

use super::{Mirror, verify};
use crate::frontend::capture::context::Context;
use crate::frontend::capture::setup::Setup;
use crate::local::engine::open::open_meta;
use crate::sys::guard::lock;
use std::collections::BTreeMap;
use std::fmt;
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

/// The spare mirrors that no capture is using, with their [lost turns](Spare::lost_turns), by name.
#[derive(Default)]
pub(crate) struct Spares(Mutex<BTreeMap<PathBuf, (Mirror, u32)>>);

impl fmt::Debug for Spares {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Spares")
    }
}

/// A mirror that has no commit of its name's current file. It returns to the [`Spares`] unless it is used.
pub(crate) struct Spare {
    mirror: Option<Mirror>,
    /// How many files have waited for their turn with it, and were not logged.
    pub lost_turns: u32,
}

impl Spare {
    pub fn new(mirror: Mirror) -> Self {
        Self { mirror: Some(mirror), lost_turns: 0 }
    }

    /// The one that an earlier capture or attempt has left under this name.
    pub fn take(context: &Context) -> Option<Self> {
        let (mut mirror, lost_turns) = lock(&context.setup.as_ref()?.spares.0).remove(context.member_path())?;
        mirror.context = context.clone();
        Some(Self { mirror: Some(mirror), lost_turns })
    }

    /// Whether its files are still its own. A program that restores its folder writes older ones over them.
    pub fn is_intact(&self) -> bool {
        let (context, meta) = (&self.context, self.engine.meta().clone());
        let stored = open_meta(&*context.disk, &context.mirror).ok().map(|(_, stored)| stored);
        self.require_running().is_ok()
            && self.engine.is_at_original_path()
            && stored.is_some_and(|it| it.binding == meta.binding && it.checkpoint == meta.checkpoint)
            && verify(context, &meta).is_ok()
    }

    pub fn into_mirror(mut self) -> Mirror {
        self.mirror.take().expect("only this takes the mirror")
    }
}

impl Deref for Spare {
    type Target = Mirror;

    fn deref(&self) -> &Mirror {
        self.mirror.as_ref().expect("it has its mirror until it is consumed")
    }
}

impl Drop for Spare {
    fn drop(&mut self) {
        if let Some(mirror) = self.mirror.take()
            && let Some(spares) = mirror.context.setup.as_ref().map(|setup| setup.spares.clone())
        {
            lock(&spares.0).insert(mirror.context.member_path().to_owned(), (mirror, self.lost_turns));
        }
    }
}

impl Setup {
    /// Closes the mirror that was kept for the next database of this name, because none has come.
    pub fn close_spare_mirror(&self, file: &Path) {
        let spare = lock(&self.spares.0).remove(file);
        if let Some((mirror, _)) = spare {
            mirror.owner.close();
        }
    }

    /// The same for every name, at the end of a run.
    pub fn close_spare_mirrors(&self) {
        let files = Vec::from_iter(lock(&self.spares.0).keys().cloned());
        files.iter().for_each(|file| self.close_spare_mirror(file));
    }
}
