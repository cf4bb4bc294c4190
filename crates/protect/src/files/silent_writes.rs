//! Invariant 2: looks at the open files for the writes that cause no event.
//!
//! A scan of `/proc` finds those files, and events cover the ones that were opened since the last scan.

use super::cut::{Inbox, Touch};
use super::entry::{Kind, Stamp};
use super::local::disk::{Disk, stat_of};
use super::local::mappings::holds_data;
use super::name::Name;
use super::new_opens::{NewOpens, SCANNED_AFTER_MS};
use super::open_files::{OpenFiles, RECENT_MAX};
use super::system::now_ms;
use crate::platform::{Watch, Watcher};
use std::path::Path;

/// In further folders, only a scan finds the open files. The user's watches are limited, and other programs need some.
const WATCHES_MAX: usize = 2_048;

pub(super) struct SilentWrites {
    pub open_files: OpenFiles,
    pub new_opens: NewOpens,
    /// It has a queue of its own, because a program that reads many files must not overflow that of writes.
    uses: Option<Watcher>,
}

fn stamp_of(disk: &Disk, name: &Name) -> Option<Stamp> {
    let stat = stat_of(&disk.path(name).symlink_metadata().ok()?)?;
    (stat.kind == Kind::File).then_some(stat.stamp)
}

impl SilentWrites {
    pub fn new() -> Self {
        Self { open_files: OpenFiles::default(), new_opens: NewOpens::default(), uses: Watcher::new().ok() }
    }

    pub fn watch(&mut self, folder: &Path) {
        if let Some(watcher) = self.uses.as_mut().filter(|watcher| watcher.count_folders() < WATCHES_MAX) {
            // A scan still finds its open files.
            drop(watcher.watch(folder, Watch::Uses));
        }
    }

    pub fn end_watches(&mut self) {
        self.uses = None;
    }

    /// The cut that follows these events has every earlier write to their files.
    pub fn note_events(&mut self, disk: &Disk, events: &[(Name, Touch)]) {
        let time_ms = now_ms();
        events.iter().for_each(|(name, _)| self.new_opens.note_event(name, time_ms));
        let (known, new): (Vec<_>, Vec<_>) = events.iter().partition(|(name, _)| self.open_files.contains(name));
        let unclosed = new.into_iter().filter(|(name, touch)| *touch == Touch::Changed && holds_data(name.path()));
        for (name, _) in known.into_iter().chain(unclosed.take(RECENT_MAX)) {
            if let Some(stamp) = stamp_of(disk, name) {
                self.open_files.note_event(name.clone(), stamp);
            }
        }
    }

    /// The files of a new folder may have been opened before its watch, and then have no event.
    pub fn note_listing(&mut self, disk: &Disk, inbox: &Inbox, folder: &Name, names: &[Name]) {
        let is_new = |stamp: &Stamp| now_ms().abs_diff(stamp.changed_ms()) < SCANNED_AFTER_MS;
        if !disk.stat(folder).is_ok_and(|stat| stat.is_some_and(|stat| is_new(&stat.stamp))) {
            return;
        }
        for name in names.iter().filter(|name| is_awaited(disk, inbox, name)).take(RECENT_MAX) {
            if let Some(stamp) = stamp_of(disk, name).filter(is_new)
                && !self.open_files.contains(name)
            {
                self.open_files.note_event(name.clone(), stamp);
            }
        }
    }

    /// The open files that have changed since their last event, or since the last call.
    pub fn find(&mut self, disk: &Disk, inbox: &Inbox) -> Vec<Name> {
        let is_database = |name: &Name| name.belongs_to(|it| inbox.is_database(it));
        let mut written = self.open_files.compare(|name| if is_database(name) { None } else { stamp_of(disk, name) });
        let time_ms = now_ms();
        if let Some(watcher) = &mut self.uses {
            watcher.read_uses(|path, kind| {
                if let Some(name) = Name::within(&disk.root, &path).filter(|name| !is_database(name)) {
                    self.new_opens.note_use(name, kind);
                }
            });
        }
        let changed_ms = |name: &Name| {
            let is_followed = is_awaited(disk, inbox, name) && !self.open_files.was_scanned(name);
            is_followed.then(|| stamp_of(disk, name)).flatten().map(|stamp| stamp.changed_ms())
        };
        for name in self.new_opens.find_written(time_ms, changed_ms) {
            // A file with events of its own is only in the middle of a write. Any other may have a new mapping.
            if !self.open_files.contains(&name) {
                self.open_files.wants_scan = true;
                written.push(name);
            }
        }
        written
    }
}

fn is_awaited(disk: &Disk, inbox: &Inbox, name: &Name) -> bool {
    !name.belongs_to(|it| inbox.is_database(it)) && holds_data(name.path()) && !disk.ignores(name)
}
