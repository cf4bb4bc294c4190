//! Tells the mirror that a running capture has just made from one that its program has copied over that.
//!
//! Such a copy is behind its stream, or belongs to another one. Once a mirror is open, its files are verified instead.

use super::Mirror;
use crate::frontend::capture::context::{Context, Result};
use crate::local::bind::{BindError, Lineage};
use crate::local::engine::Engine;
use highwater_client::StreamUrl;

/// What a capture's attempts to open its database have left in the capture directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OwnMirror {
    None,
    /// It was downloaded or bound at this commit, and has not claimed its stream.
    Made {
        lsn: u64,
    },
    Opened(Lineage),
}

impl OwnMirror {
    /// The error for a mirror that is not the capture's own.
    pub fn displaced(context: &Context) -> BindError {
        BindError::Leftover { path: context.folder.display().to_string() }
    }

    /// Opens the mirror, unless it is another one.
    pub fn open(&mut self, context: &Context, url: &str) -> Result<Mirror> {
        let engine = Mirror::attach(context)?;
        // Only in a directory may the program restore its files while capture runs.
        if context.root().is_some() && !self.matches(&engine, url) {
            engine.close();
            return Err(Self::displaced(context).into());
        }
        *self = Self::Opened(engine.binding().lineage);
        Mirror::replicate(context, engine)
    }

    fn matches(self, engine: &Engine, url: &str) -> bool {
        let (binding, progress) = (engine.binding(), engine.progress());
        let is_bound_here = StreamUrl::parse(url).is_ok_and(|url| url.as_str() == binding.url);
        match self {
            Self::None => false,
            Self::Made { lsn } => is_bound_here && progress.last_lsn == lsn && progress.epoch == 0,
            Self::Opened(lineage) => binding.lineage == lineage,
        }
    }
}
