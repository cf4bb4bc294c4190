//! Covers the time between the opening of a file and the scan that finds its descriptor. It does no I/O.
//!
//! A write through a mapping causes no event until the file is closed, but it moves the file's change time.

use super::name::Name;
use super::system::CLOCK_TICK_MS;
use crate::platform::{Use, Writing};
use std::collections::BTreeMap;

/// A scan has found any open file that is older.
pub(super) const SCANNED_AFTER_MS: u64 = 15_000;

struct Open {
    descriptors: u32,
    /// The kernel reports two opens in a row as one, as when a cut reads a new file. So `descriptors` can be too low.
    has_writer: bool,
    /// A change from this time on has had no event.
    silent_from_ms: u64,
}

#[derive(Default)]
pub(super) struct NewOpens {
    files: BTreeMap<Name, Open>,
    /// When the uses were last read. Any new one has come later.
    read_ms: u64,
    /// When the latest events of writes were read, if those may share a change time with a new use.
    events_ms: BTreeMap<Name, u64>,
}

impl NewOpens {
    pub fn note_use(&mut self, name: Name, kind: Use) {
        self.change(&name, |file| match kind {
            Use::Opened => file.descriptors += 1,
            Use::Closed => file.descriptors = file.descriptors.saturating_sub(1),
        });
    }

    pub fn note_writing(&mut self, name: &Name, writing: Writing) {
        self.change(name, |file| file.has_writer = writing == Writing::GoesOn);
    }

    fn change(&mut self, name: &Name, edit: impl FnOnce(&mut Open)) {
        let silent_from_ms = self.read_ms.saturating_sub(CLOCK_TICK_MS);
        let file = self.files.entry(name.clone()).or_insert(Open { descriptors: 0, has_writer: false, silent_from_ms });
        edit(file);
        if file.descriptors == 0 && !file.has_writer {
            self.files.remove(name);
        }
    }

    /// Notes an event of a write that was read before `now_ms`. The cut that follows has every change up to then.
    pub fn note_event(&mut self, name: &Name, now_ms: u64) {
        self.events_ms.insert(name.clone(), now_ms);
    }

    /// The files that have changed without an event since the last call. The uses were read after `read_ms`.
    /// `changed_ms` is `None` for a file that need not be followed.
    pub fn find_written(&mut self, read_ms: u64, changed_ms: impl Fn(&Name) -> Option<u64>) -> Vec<Name> {
        let mut written = Vec::new();
        self.files.retain(|name, file| {
            let after_event_ms = self.events_ms.get(name).map_or(0, |event_ms| event_ms + 1);
            file.silent_from_ms = file.silent_from_ms.max(after_event_ms);
            let is_recent = read_ms.abs_diff(file.silent_from_ms) < SCANNED_AFTER_MS;
            let Some(changed_ms) = is_recent.then(|| changed_ms(name)).flatten() else { return false };
            if changed_ms >= file.silent_from_ms {
                file.silent_from_ms = changed_ms + 1;
                written.push(name.clone());
            }
            true
        });
        self.events_ms.retain(|_, event_ms| event_ms.abs_diff(read_ms) <= CLOCK_TICK_MS);
        self.read_ms = read_ms;
        written
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(number: usize) -> Name {
        Name::root().child(number.to_string().as_ref()).unwrap()
    }

    fn read_at(read_ms: u64) -> NewOpens {
        NewOpens { read_ms, ..NewOpens::default() }
    }

    #[test]
    fn only_a_file_that_is_still_open_and_has_changed_since_is_written() {
        let mut opens = read_at(1_000);
        (0..3).for_each(|number| opens.note_use(name(number), Use::Opened));
        opens.note_use(name(2), Use::Closed);
        // The kernel's clock for change times lags.
        assert_eq!(opens.find_written(1_010, |it| Some(if *it == name(0) { 5 } else { 998 })), [name(1)]);
        assert_eq!(opens.find_written(1_500, |_| Some(1_400)), [name(0), name(1)]);
        assert_eq!(opens.find_written(1_600, |_| Some(1_400)), []);
    }

    #[test]
    fn a_written_file_is_followed_until_its_writer_closes_it_even_if_two_opens_count_as_one() {
        let mut opens = read_at(1_000);
        opens.note_use(name(0), Use::Opened);
        opens.note_writing(&name(0), Writing::GoesOn);
        opens.note_use(name(0), Use::Closed);
        assert_eq!(opens.find_written(1_100, |_| Some(1_050)), [name(0)]);
        opens.note_writing(&name(0), Writing::Ended);
        assert!(opens.files.is_empty());
    }

    #[test]
    fn reading_a_file_right_after_its_event_is_no_write() {
        let mut opens = read_at(1_000);
        opens.note_event(&name(0), 1_002);
        opens.find_written(1_002, |_| None);
        opens.note_use(name(0), Use::Opened);
        assert_eq!(opens.find_written(1_003, |_| Some(1_001)), []);
        assert_eq!(opens.find_written(1_100, |_| Some(1_050)), [name(0)]);
    }

    #[test]
    fn files_are_followed_until_a_scan_has_found_them() {
        let mut opens = read_at(1_000);
        (0..100).for_each(|number| opens.note_use(name(number), Use::Opened));
        opens.find_written(1_010, |_| Some(0));
        assert_eq!(opens.files.len(), 100);
        opens.find_written(1_000 + SCANNED_AFTER_MS, |_| Some(0));
        assert!(opens.files.is_empty());
    }
}
