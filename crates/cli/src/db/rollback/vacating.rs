//! Takes a database away whose name was vacant at the time of a rollback, because the program had renamed the one before it.
//!
//! The name is recorded like that of any renamed database. Its stream keeps every commit, so the rollback can be undone.

use crate::db::failure::failure;
use crate::db::files::options;
use crate::db::local::disk;
use crate::db::remote::Download;
use crate::db::subject::Member;
use crate::exit;
use anyhow::Result;
use highwater_client::{Nodes, Options};
use highwater_protect::ownership::record_at;
use highwater_sqlite::capture::StreamEnd;
use highwater_sqlite::restore::RestoreMode;
use highwater_sqlite::rollback;
use std::path::Path;

pub(super) struct Vacating<'a> {
    pub member: &'a Member,
    copy: Download,
}

impl<'a> Vacating<'a> {
    pub fn prepare(member: &'a Member, scratch: &Path, nodes: Option<&Nodes>) -> Result<Self> {
        Ok(Self { member, copy: Download::new(&member.url, RestoreMode::Bound, scratch, nodes)? })
    }

    /// A later commit of its writer would bring the name back.
    pub fn fence(&self) -> Result<()> {
        rollback::fence(disk(), &self.copy.file, Options::from_environment).map(drop).map_err(exit::of)
    }

    /// Must follow the fence. `url` is the directory's.
    pub fn apply(&self, url: &str, nodes: Option<&Nodes>) -> Result<()> {
        let end = StreamEnd::of_rollback(&disk(), &self.copy.file).map_err(exit::of)?;
        let record = record_at(url, &options(nodes)).map_err(failure)?;
        record.update(|record| _ = record.renamed.insert(self.member.name.clone(), end)).map(drop).map_err(exit::of)
    }
}
