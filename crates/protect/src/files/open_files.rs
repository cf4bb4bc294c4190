//! Finds the writes to open files that cause no event: through a brief mapping, or under a name that was deleted.
//!
//! Such a write still changes the file's stamp. Each response compares these stamps.

use super::entry::Stamp;
use super::name::Name;
use std::collections::BTreeMap;

/// Of the files that have changed without a close, and that a scan may have missed, the last ones are compared.
pub(crate) const RECENT_MAX: usize = 8;

struct OpenFile {
    /// The cuts know of every write up to this one.
    stamp: Stamp,
    /// The number of its last event. `None` if a scan has found it.
    event: Option<u64>,
    was_silent: bool,
}

#[derive(Default)]
pub(crate) struct OpenFiles {
    files: BTreeMap<Name, OpenFile>,
    events: u64,
    events_at_last_scan: u64,
    /// A file has had its first write without an event, and may have a new mapping.
    pub wants_scan: bool,
}

impl OpenFiles {
    pub fn contains(&self, name: &Name) -> bool {
        self.files.contains_key(name)
    }

    /// Whether it is compared for as long as it stays open.
    pub fn was_scanned(&self, name: &Name) -> bool {
        self.files.get(name).is_some_and(|file| file.event.is_none())
    }

    /// The cut that follows the event reads the file after `stamp` was taken.
    pub fn note_event(&mut self, name: Name, stamp: Stamp) {
        self.events += 1;
        let file = self.files.entry(name).or_insert(OpenFile { stamp, event: Some(0), was_silent: false });
        file.stamp = stamp;
        file.event = file.event.and(Some(self.events));
        let recent = Vec::from_iter(self.files.values().filter_map(|file| file.event));
        if recent.len() > RECENT_MAX {
            self.files.retain(|_, file| file.event.as_ref() != recent.iter().min());
        }
    }

    /// Takes the files that have a writer, each with the stamp that the cuts know.
    pub fn note_scan(&mut self, found: Vec<(Name, Stamp)>) {
        let mut earlier = std::mem::take(&mut self.files);
        for (name, stamp) in found {
            let file = earlier.remove(&name).unwrap_or(OpenFile { stamp, event: None, was_silent: false });
            self.files.insert(name, OpenFile { event: None, ..file });
        }
        // These may have been opened during the scan.
        self.files.extend(earlier.into_iter().filter(|(_, file)| file.event > Some(self.events_at_last_scan)));
        self.events_at_last_scan = self.events;
    }

    /// The files that have changed since their last event or comparison.
    pub fn compare(&mut self, stamp_of: impl Fn(&Name) -> Option<Stamp>) -> Vec<Name> {
        let mut changed = Vec::new();
        self.files.retain(|name, file| {
            let Some(stamp) = stamp_of(name) else { return false };
            if stamp != file.stamp {
                changed.push(name.clone());
                self.wants_scan |= !file.was_silent && stamp.bytes == file.stamp.bytes;
                file.was_silent |= stamp.bytes == file.stamp.bytes;
                file.stamp = stamp;
            }
            true
        });
        changed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recent_files_outlast_one_scan_and_never_displace_a_scanned_one() {
        let name = |number: usize| Name::root().child(number.to_string().as_ref()).unwrap();
        let stamp = |changed_ns| Stamp { device: 0, inode: 0, bytes: 0, modified_ns: 0, changed_ns };
        let mut files = OpenFiles::default();
        files.note_scan(vec![(name(0), stamp(0))]);
        for number in 0..100 {
            files.note_event(name(number), stamp(1));
        }
        assert!(files.compare(|_| Some(stamp(1))).is_empty() && !files.wants_scan);
        for (time, count) in [(2, RECENT_MAX + 1), (3, RECENT_MAX + 1), (4, 1)] {
            let changed = files.compare(|_| Some(stamp(time)));
            assert_eq!((changed.len(), &changed[0]), (count, &name(0)));
            assert_eq!(std::mem::take(&mut files.wants_scan), time == 2);
            files.note_scan(vec![(name(0), stamp(0))]);
        }
    }
}
