//! The files' part of a directory's rollback.

use crate::db::failure::failure;
use crate::db::files::open;
use crate::db::subject::Subject;
use crate::db::times;
use crate::db::whole;
use anyhow::{Context as _, Result};
use highwater_base::Millis;
use highwater_client::Nodes;
use highwater_protect::files::{Stored, Takeover};

pub(super) struct Files {
    pub current: Stored,
    pub past: Stored,
    /// The databases go back to this time, at which they named only the files of `past`.
    pub databases_at: Millis,
}

impl Files {
    /// `None` if no files were protected at that time.
    pub fn read(subject: &Subject, at: Millis, nodes: Option<&Nodes>) -> Result<Option<Self>> {
        if !subject.has_files {
            return Ok(None);
        }
        let current = open(&subject.url, nodes)?;
        let Some((past, time_ms)) = current.at(at.0).map_err(failure)? else {
            eprintln!("highwater: warning: the other files were not protected at that time, so they stay as they are");
            return Ok(None);
        };
        whole::warn_if_earlier(Millis(time_ms), at);
        whole::warn_if_ambiguous(&past);
        current
            .check_way_back(&past)
            .map_err(failure)
            .context("the files cannot go back to that time, so nothing was changed")?;
        Ok(Some(Self { current, past, databases_at: Millis(time_ms) }))
    }

    pub fn count_changes(&self, created_later: &[&str]) -> usize {
        self.current.count_changes(&self.past, created_later)
    }

    /// Such a state pairs older files with later rows.
    pub fn warn_if_incomplete(&self) {
        let past = self.past.contents();
        for name in past.pending.iter().chain(past.incomplete.keys().filter(|name| !past.pending.contains(name))) {
            eprintln!(
                "highwater: warning: the contents that {name} had at that time are not stored, so it gets another version, \
                 or none"
            );
        }
        if !past.pending.is_empty() {
            eprintln!(
                "highwater: warning: paths that the program had deleted or renamed during that upload may come back"
            );
        }
        if let Some(time) = times::show(past.whole_time_ms.map(Millis)) {
            eprintln!("highwater: warning: the last whole state before that is at {time}");
        }
    }

    pub fn fence(&self) -> Result<Takeover> {
        self.current.take_over().map_err(failure)
    }
}
