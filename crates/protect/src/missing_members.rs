//! Finds the stored databases that a start could not restore, because it has begun in an outage.
//!
//! The program then runs without their confirmed writes, and a database that it creates under such a name has no stream
//! to go to. They are not restored beside the program: that would claim their streams, and so fence a machine that may
//! be the right one.

use crate::member::Directory;
use crate::names::stream_url;
use crate::record::FILES;
use crate::tree::names;
use highwater_base::Lock as _;
use highwater_client::code::Code;
use highwater_sqlite::capture::{Condition, WriterRecord, key_flag, quoted};
use std::collections::BTreeSet;

pub(crate) struct MissingMembers {
    directory: Directory,
    /// The names that this disk has had. The program itself has deleted or renamed any that is missing now.
    known: BTreeSet<String>,
}

impl MissingMembers {
    pub fn new(directory: &Directory) -> Self {
        let known = directory.ownership.unrecorded_renames.locked().iter().map(|(name, _)| name.clone()).collect();
        Self { directory: directory.clone(), known }
    }

    pub fn note_members(&mut self, members: impl IntoIterator<Item = String>) {
        self.known.extend(members);
    }

    /// Why the directory is not protected, if it lacks members of `record`.
    pub fn condition(&self, record: &WriterRecord) -> Option<Condition> {
        let is_lacking = |name: &&String| {
            let file = self.directory.root.join(name);
            let has_left = record.renamed.contains_key(*name) || record.deleted.contains_key(*name);
            *name != FILES && !has_left && self.directory.covers(&file) && file.symlink_metadata().is_err()
        };
        let lacking = Vec::from_iter(record.members.difference(&self.known).filter(is_lacking).cloned());
        let url = stream_url(&self.directory.ownership.url, lacking.first()?);
        let text = format!(
            "this disk lacks {}, which the start could not restore in an outage. Start again to restore that. A database \
             that you have deleted on purpose stays away after a command such as `highwater db delete {}{}`",
            names(&lacking),
            quoted(&url),
            key_flag(&url)
        );
        Some(Condition::coded(Code::DatabaseMissing, text))
    }
}
