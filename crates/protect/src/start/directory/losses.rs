//! Names and records the members of a directory of which its URL has lost everything.

use super::DirectoryStart;
use crate::files::Remembered;
use crate::member::Directory;
use crate::record::{FILES, describe_loss};
use highwater_sqlite::capture::{Started, WriterRecord};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

impl DirectoryStart<'_> {
    /// Names the members of which nothing is stored, and returns for each whether this disk has it.
    pub(super) fn find_losses(
        &self,
        record: &WriterRecord,
        captured: &BTreeSet<PathBuf>,
        remembered: &Remembered,
    ) -> BTreeMap<String, bool> {
        let Directory { root, ownership, .. } = self.directory;
        let mut losses = BTreeMap::new();
        for member in record.members.difference(&self.stored) {
            log!("warning: {}", describe_loss(&ownership.url, member));
            let file = root.join(member);
            if member == FILES {
                losses.insert(member.clone(), remembered.had_files_at(&ownership.url));
            } else if !self.tree.is_excluded(&file) {
                losses.insert(member.clone(), captured.contains(&file));
            }
        }
        losses
    }

    /// The program may create an empty member of that name next, which would hide the loss.
    pub(super) fn record_losses(&self, losses: &BTreeMap<String, bool>, record: &mut WriterRecord) {
        if losses.is_empty() {
            return;
        }
        // A member that is younger than the first listing has been restored since.
        let mut restored = self.start.databases();
        restored.retain(|it| it.name.is_in_directory() && matches!(it.capture.started(), Started::Restored(_)));
        let is_lost = |member: &&String| !restored.iter().any(|it| it.name.relative == **member);
        let edit = |record: &mut WriterRecord| {
            record.lost.extend(losses.keys().filter(is_lost).cloned());
            record.lost_history.extend(losses.keys().filter(is_lost).cloned());
            record.lost.retain(|member| losses.get(member) != Some(&true));
        };
        edit(record);
        if let Err(error) = self.directory.ownership.update_record(self.start.config.options.timeout, edit) {
            log!("warning: the loss cannot be recorded: {error}");
        }
    }

    /// Only a directory that has the files may take the place of a catalog whose root is lost. Returns whether it does.
    pub(super) fn abandon_lost_catalog(&self, remembered: &Remembered) -> bool {
        let (ownership, options) = (&self.directory.ownership, &self.start.config.options);
        let url = &ownership.url;
        if !options.adopt || !remembered.had_files_at(url) || !self.start.catalog.abandon_remains(url) {
            return false;
        }
        log!(
            "warning: the root of {url} is lost, so the files here begin a new history, without any that are missing or \
             excluded. The earlier objects stay, and count again if the provider restores their root"
        );
        let recorded =
            ownership.update_record(options.timeout, |record| _ = record.lost_history.insert(FILES.to_owned()));
        if let Err(error) = recorded {
            log!("warning: the loss cannot be recorded: {error}");
        }
        true
    }
}
