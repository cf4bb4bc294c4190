//! Passes the open mirror of a name from one capture to the next.

use super::history::History;
use super::{Mirror, verify};
use crate::frontend::capture::context::Context;
use crate::frontend::capture::spares::Kept;
use crate::local::engine::open::open_meta;
use std::io;
use std::ops::Deref;
use std::sync::Mutex;
use std::sync::atomic::Ordering::SeqCst;

/// A mirror that has no commit of its name's current file. Unless it is used, it is kept for the next one.
pub(crate) struct Spare {
    mirror: Option<Mirror>,
    /// See [`Kept::lost_turns`].
    pub lost_turns: u32,
}

impl Spare {
    pub fn new(mirror: Mirror) -> Self {
        Self { mirror: Some(mirror), lost_turns: 0 }
    }

    /// The one that an earlier capture or attempt has left under this name.
    pub fn take(context: &Context) -> Option<Self> {
        let Kept { engine, replication, snapshots, owner, lost_turns } =
            context.setup.as_ref()?.spares.take(context.member_path())?;
        let history = Mutex::new(History::open(context).inspect_err(|_| engine.close()).ok()?);
        let (context, ages, contents) = (context.clone(), Mutex::default(), Mutex::default());
        let mirror = Mirror {
            engine,
            replication,
            snapshots,
            owner,
            context,
            ages,
            history,
            contents,
            is_handed_over: false.into(),
        };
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
        if let Some(mirror) = &self.mirror {
            mirror.keep(self.lost_turns);
        }
    }
}

impl Mirror {
    /// Leaves its engine and its claim to the next database of its name. The stream must have every commit.
    pub fn hand_over(&self) -> io::Result<()> {
        assert_eq!(self.engine.pending_bytes(), 0, "a spare mirror may be closed");
        // The next capture may have cleared the folder, which must get no file of this one.
        if self.require_running().is_err() || !self.engine.is_at_original_path() {
            return Err(io::Error::other("the mirror has stopped or moved"));
        }
        self.sync_history()?;
        self.checkpoint()?;
        // The end of its capture has lifted the ceilings, which must hold the next database's commits again.
        self.engine.ceilings.lower(self.engine.last_lsn());
        self.keep(0);
        Ok(())
    }

    fn keep(&self, lost_turns: u32) {
        let Some(setup) = &self.context.setup else { return };
        let (engine, replication) = (self.engine.clone(), self.replication.clone());
        let kept =
            Kept { engine, replication, snapshots: self.snapshots.clone(), owner: self.owner.clone(), lost_turns };
        self.is_handed_over.store(true, SeqCst);
        setup.spares.keep(self.context.member_path(), kept);
    }
}
