//! Compares a directory with its catalog, for a start and for `db verify`.

use super::catalog::Catalog;
use super::entry::Kind;
use super::local::disk::{Disk, Scan};
use super::local::index::Index;
use super::local::plan::Finding;
use super::name::Name;
use highwater_sqlite::capture::{Event, Options};
use std::collections::{BTreeMap, BTreeSet};
use std::io;

pub(crate) struct Survey {
    pub scan: Scan,
    /// It leaves out what is excluded or cannot be read.
    pub findings: BTreeMap<Name, Finding>,
}

impl Survey {
    /// It reads only the files that `index` does not vouch for.
    pub fn of(
        disk: &Disk,
        databases: &BTreeSet<Name>,
        catalog: &Catalog,
        index: &Index,
        options: &Options,
    ) -> io::Result<Self> {
        let mut scan = disk.scan(databases)?;
        let mut findings = BTreeMap::new();
        let mut unread = Vec::new();
        for (name, stat) in &scan.paths {
            match catalog.entries.get_key_value(name) {
                None => _ = findings.insert(name.clone(), Finding::Extra),
                Some((name, entry)) if index.holds(name, &stat.stamp, entry) => {
                    _ = findings.insert(name.clone(), Finding::Same)
                }
                Some((name, entry)) => unread.push((name, stat, entry)),
            }
        }
        let (mut done, total) = (0, unread.iter().map(|(.., entry)| entry.content.bytes()).sum());
        for (name, stat, entry) in unread {
            match disk.holds(name, stat, &entry.content) {
                Ok(true) if stat.attributes == entry.attributes => _ = findings.insert(name.clone(), Finding::Same),
                Ok(true) => _ = findings.insert(name.clone(), Finding::OtherAttributes),
                Ok(false) => _ = findings.insert(name.clone(), Finding::OtherContents),
                Err(_) => _ = scan.unreadable.insert(name.clone()),
            }
            done += entry.content.bytes();
            (options.report)(Event::Progress("comparing files", done, total));
        }
        let is_hidden = |it: Name| scan.unreadable.contains(&it) || it.belongs_to(|it| databases.contains(it));
        for name in catalog.entries.keys().filter(|name| !scan.paths.contains_key(name)) {
            if !name.ancestors().any(is_hidden) && !disk.ignores(name) {
                findings.insert(name.clone(), Finding::Missing);
            }
        }
        Ok(Self { scan, findings })
    }

    pub fn is_directory(&self, name: &Name) -> bool {
        self.scan.paths.get(name).is_some_and(|stat| stat.kind == Kind::Directory)
    }
}
