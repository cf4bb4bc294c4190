//! Recognizes the names under which a program saves a whole database again and again. It does no I/O.
//!
//! A member leaves and joins only after pauses, because the program may be moving or copying a folder file by file. If
//! each save caused them, a few saves a second would keep the directory's examination from ever ending.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// A restore, and the one that undoes it, still get their pauses.
const PAUSED_SAVES: u32 = 2;
/// Rarer saves leave enough time between them, even in a directory of the largest size.
const SERIES_GAP: Duration = Duration::from_secs(300);

struct Series {
    saves: u32,
    last_at: Instant,
}

#[derive(Default)]
pub(crate) struct Saves(BTreeMap<PathBuf, Series>);

impl Saves {
    /// Whether a file that leaves this name, or comes to it, is most likely one more save.
    pub fn is_in_series(&self, file: &Path, now: Instant) -> bool {
        self.count(file, now) >= PAUSED_SAVES
    }

    /// The same after [`Self::note_save`] has counted that save.
    pub fn was_in_series(&self, file: &Path, now: Instant) -> bool {
        self.count(file, now) > PAUSED_SAVES
    }

    fn count(&self, file: &Path, now: Instant) -> u32 {
        self.0.get(file).filter(|series| now - series.last_at < SERIES_GAP).map_or(0, |series| series.saves)
    }

    pub fn note_save(&mut self, file: &Path, now: Instant) {
        let saves = self.count(file, now).saturating_add(1);
        self.0.retain(|_, series| now - series.last_at < SERIES_GAP);
        self.0.insert(file.to_owned(), Series { saves, last_at: now });
    }

    /// The program has done something else with this name or its capture folder.
    pub fn end_series(&mut self, file: &Path) {
        self.0.remove(file);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn third_save_of_a_name_needs_no_pause_until_its_series_ends() {
        let (mut saves, file, now) = (Saves::default(), Path::new("a.db"), Instant::now());
        for is_in_series in [false, false, true, true] {
            assert_eq!(saves.is_in_series(file, now), is_in_series);
            saves.note_save(file, now);
            assert_eq!(saves.was_in_series(file, now), is_in_series);
        }
        assert!(!saves.is_in_series(Path::new("b.db"), now) && !saves.is_in_series(file, now + SERIES_GAP));
        saves.end_series(file);
        assert!(!saves.is_in_series(file, now));
    }
}
