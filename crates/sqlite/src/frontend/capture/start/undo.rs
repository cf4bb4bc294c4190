//! Leaves a database as it was if its first start fails.

use crate::frontend::capture::context::{CaptureError, Context};
use crate::frontend::capture::folder;
use crate::frontend::capture::mirror::state::State;
use highwater_client::code::{Class, Coded as _};

pub(in crate::frontend::capture) struct Undo {
    is_first_start: bool,
}

impl Undo {
    pub fn before_start(context: &Context) -> Self {
        let is_known = context.has_mirror().unwrap_or(true)
            || context.mirror.database.exists()
            || context.source.meta.exists()
            || State::load(context).map_or(true, |state| state.source.is_some());
        Self { is_first_start: !is_known }
    }

    pub fn after_failure(&self, context: &Context, error: &CaptureError) {
        if !self.is_first_start {
            return;
        }
        // What was downloaded or logged is kept if the same start can succeed later.
        let may_succeed_later = matches!(error.class(), Class::Outage | Class::Busy);
        if may_succeed_later && context.mirror.folder.exists() {
            return;
        }
        // The next attempt may name another stream.
        self.remove_folder(context);
    }

    /// Removes what this start has put into capture's directory, unless it has set something aside there.
    pub fn remove_folder(&self, context: &Context) {
        if self.is_first_start && !context.mirror.lost().exists() {
            // The program may have a folder of that name, with files of its own.
            drop(folder::remove(context));
        }
    }
}
