//! Copies a directory's files to another URL.

use super::Stored;
use crate::error::Error;
use crate::files::catalog::{Change, Claim, Cut, Loss};
use crate::files::damage;
use crate::files::store::reader::{Store, is_damage};
use crate::files::store::writer::Writer;
use crate::files::system::{now_ms, random, show_time};
use crate::tree::names;

/// A copy whose chunks are at the new URL. No restore there finds its files yet.
pub struct Copying(Writer);

impl Stored {
    /// Stores this state at a URL that has no files yet. It appears there at once, or not at all.
    pub fn copy_to(&self, url: &str) -> Result<(), Error> {
        self.begin_copy(url)?.finish(self)
    }

    /// The first half of [`Self::copy_to`], which can run beside the writer.
    pub fn begin_copy(&self, url: &str) -> Result<Copying, Error> {
        let store = Store::create(url, &self.options)?;
        let require_new = || match store.load() {
            Ok(replay) if replay.catalog.cuts == 0 => Ok(()),
            Err(error) if !is_damage(&error) => Err(error),
            _ => Err(Error::Other(format!("not_empty: {url} already holds files or a database"))),
        };
        require_new()?;
        let writer = Writer::claim(store.clone(), random(), Claim::default(), None)?;
        require_new()?;
        self.copy_chunks(&writer)?;
        Ok(Copying(writer))
    }

    /// Has a copy record the deletions of the databases whose streams have been copied all the same.
    pub fn note_copied_databases(&mut self, is_copied: impl Fn(&str) -> bool) {
        let deleted = self.catalog.deleted_databases.keys();
        self.copied_deletions.extend(deleted.filter(|name| is_copied(&name.to_string())).cloned());
    }

    fn copy_chunks(&self, writer: &Writer) -> Result<(), Error> {
        let lease = writer.lease();
        let damaged = self.find_damaged("copying files", |chunk| {
            let is_copied = writer.keep(&lease, chunk.id);
            if is_copied { Ok(()) } else { writer.put(&lease, chunk.id, &self.store.chunk(chunk.id)?) }
        })?;
        if damaged.is_empty() {
            return Ok(());
        }
        damage::hand_over(&self.store, None, &self.options);
        Err(self.store.damaged(format!("the stored copies of {} are damaged", names(&damaged))))
    }
}

impl Copying {
    /// Copies what `last` has gained meanwhile, and makes that state the new URL's.
    pub fn finish(self, last: &Stored) -> Result<(), Error> {
        let Self(writer) = self;
        last.copy_chunks(&writer)?;
        if let Some(time_ms) = last.catalog.whole_time_ms(now_ms()) {
            log!(
                "warning: some files are incomplete, and the last whole state, of {}, is not copied",
                show_time(time_ms)
            );
        }
        let changes = last.catalog.changes().filter_map(|change| match change {
            Change::DeleteDatabase(name, _) if !last.copied_deletions.contains(&name) => None,
            Change::WholeAt(_) | Change::WholeEntry(..) => None,
            // The copies of the databases number their commits afresh.
            Change::Provisional(_) | Change::Awaits(_) | Change::Undo(_) => None,
            Change::Lost(name, loss) => Some(Change::Lost(name, Loss { whole_ms: None, ..loss })),
            change => Some(change),
        });
        writer.append(&[Cut::at(now_ms(), changes.collect())])
    }
}
