//! Compares a directory with its catalog, for a start and for `db verify`.

use super::catalog::{Catalog, Obstacle};
use super::entry::{CHUNK_BYTES_MAX, Content, Kind, Pinned as _, Stat, hash, ranges};
use super::local::disk::{Disk, Scan};
use super::local::index::Index;
use super::local::journal::Journal;
use super::local::plan::{
    Action, BLOCK_BYTES, Crash, Finding, Origin, decide, has_new_zeros, is_other_file, may_be_cut_short, may_follow,
    may_replace,
};
use super::name::Name;
use super::store::reader::{Store, is_damage};
use crate::error::Result;
use crate::tree::exclude::is_excluded;
use highwater_sqlite::capture::{Event, Options};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;

#[derive(Default)]
pub(crate) struct Survey {
    pub scan: Scan,
    /// It leaves out what is excluded or cannot be read.
    pub findings: BTreeMap<Name, Finding>,
    /// The extra files that a crash may have torn. A later file may name one, and a deleted one may be its only source.
    pub torn_extras: Vec<Name>,
    /// The extra files from the last moments before a crash, which no gate has confirmed.
    pub unconfirmed_extras: Vec<Name>,
    /// A pending file that the program updates in place. The stored state is then none to go back to.
    pub pending_store: Option<Name>,
    /// A crash has taken commits that some of the files may have followed.
    pub lacks_commits: bool,
    /// The paths that are older than the stored ones, although the rest of the disk is not.
    pub outdated: BTreeSet<Name>,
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
        Ok(Self { scan, findings, ..Self::default() })
    }

    /// Marks the missing paths that the last run has seen go.
    pub fn find_deleted(&mut self, journal: &Journal) {
        for (name, finding) in &mut self.findings {
            if *finding == Finding::Missing && journal.has(name) {
                *finding = Finding::Deleted;
            }
        }
    }

    /// Marks the missing paths as deleted, if the disk still has all that an orderly end has put into `index`. A damaged
    /// catalog has then lost their deletion.
    pub fn find_lost_deletions(&mut self, index: &Index, catalog: &Catalog) {
        let mut missing = Vec::from_iter(self.findings.iter_mut().filter(|(_, it)| **it == Finding::Missing));
        let lacks_a_path = self.scan.paths.len() < index.len()
            || index.has_any(missing.iter().map(|(name, _)| &catalog.entries[*name]));
        if index.is_empty() || lacks_a_path {
            return;
        }
        for (_, finding) in &mut missing {
            **finding = Finding::Deleted;
        }
    }

    /// After a crash, marks the differing paths that show no sign of it, and notes the extra files that do.
    pub fn find_tears(&mut self, crash: Crash, disk: &Disk, store: &Store, catalog: &Catalog) -> Result<()> {
        self.pending_store = catalog.pending.iter().find(|name| self.is_changed_store(name, disk, catalog)).cloned();
        for (name, finding) in self.findings.iter_mut().filter(|(name, _)| !self.outdated.contains(name)) {
            let Some(stat) = self.scan.paths.get(name) else { continue };
            if *finding == Finding::OtherContents && self.pending_store.is_some() {
                // Only a file that was not written since it was stored can return without mixing two states.
                let was_written = stat.attributes.modified_ns != catalog.entries[name].attributes.modified_ns;
                if was_written || catalog.pending.contains(name) {
                    *finding = Finding::Later;
                }
            } else if *finding == Finding::OtherContents {
                *finding = examine(crash, disk, store, catalog, name, stat)?;
            } else if *finding == Finding::OtherAttributes && stat.kind != Kind::Directory && crash.was_synced(stat) {
                *finding = Finding::Later;
            }
            let is_exposed = !crash.was_synced(stat) && stat.stamp.changed_ms() <= crash.until_ms;
            // The first cut reports a file that cannot be read.
            let is_torn = || may_be_cut_short(stat.stamp.bytes) || has_zeros_from(disk, name, 0).unwrap_or(true);
            if *finding == Finding::Extra && stat.kind == Kind::File && is_exposed {
                let was_awaited = !catalog.pending.contains(name) && stat.stamp.bytes <= crash.wait_bytes;
                self.torn_extras.extend(is_torn().then(|| name.clone()));
                self.unconfirmed_extras.extend(was_awaited.then(|| name.clone()));
            }
        }
        Ok(())
    }

    /// For a pending path. An upload only grows, and a file that has lost its end is no better than the stored one.
    fn is_changed_store(&self, name: &Name, disk: &Disk, catalog: &Catalog) -> bool {
        let Some(stat) = self.scan.paths.get(name).filter(|stat| stat.kind == Kind::File) else { return false };
        match (self.findings.get(name), catalog.entries.get(name)) {
            (Some(Finding::OtherContents), Some(stored)) => {
                // A compaction renames a shorter file into place.
                let is_replaced =
                    disk.created_ns(name).is_some_and(|created_ns| is_other_file(created_ns, stat, stored));
                let has_its_end = stat.stamp.bytes >= stored.content.bytes() || (is_replaced && stat.stamp.bytes > 0);
                has_its_end && !disk.extends(name, stat, &stored.content)
            }
            (Some(Finding::Extra), _) => catalog.obstacle(name) == Obstacle::Program,
            _ => false,
        }
    }

    /// Decides for all paths together whether a crash has left them usable.
    pub fn refine_origin(&self, origin: Origin) -> Origin {
        let (Origin::Crashed { until_ms }, None) = (origin, &self.pending_store) else { return origin };
        let mut current = self.findings.keys().filter(|name| !self.outdated.contains(name));
        let reverts_a_file = current.any(|name| match self.action(name, origin) {
            Action::SetAside => true,
            // A write that the crash has lost whole leaves only its modification time.
            Action::RestoreAttributes => !self.is_directory(name),
            _ => false,
        });
        if reverts_a_file || self.lacks_commits || !self.torn_extras.is_empty() {
            Origin::Torn { until_ms }
        } else {
            origin
        }
    }

    pub fn action(&self, name: &Name, origin: Origin) -> Action {
        let changed_ms = self.scan.paths.get(name).map_or(0, |stat| stat.stamp.changed_ms());
        let origin = if self.outdated.contains(name) { Origin::Outdated } else { origin.for_change_at(changed_ms) };
        decide(origin, self.findings[name])
    }

    /// Whether a path differs that matches none of `logs`.
    pub fn has_other_contents(&self, logs: &[String]) -> bool {
        let mut differing =
            self.findings.iter().filter(|(_, it)| !matches!(it, Finding::Same | Finding::OtherAttributes));
        differing.any(|(name, _)| !is_excluded(logs, name.path()))
    }

    pub fn is_directory(&self, name: &Name) -> bool {
        self.scan.paths.get(name).is_some_and(|stat| stat.kind == Kind::Directory)
    }
}

/// What a crash has left of a path whose contents differ.
fn examine(crash: Crash, disk: &Disk, store: &Store, catalog: &Catalog, name: &Name, stat: &Stat) -> Result<Finding> {
    let entry = &catalog.entries[name];
    let extends = || disk.extends(name, stat, &entry.content);
    // The stored version is then only the beginning of an upload, whose zeros may be its own unless they end it.
    let has_outgrown_wait = (entry.content.bytes()..stat.stamp.bytes).contains(&crash.wait_bytes);
    if (catalog.pending.contains(name) || has_outgrown_wait) && extends() {
        let last_block = stat.stamp.bytes.saturating_sub(1) / BLOCK_BYTES * BLOCK_BYTES;
        let is_whole = crash.was_synced(stat) || !has_zeros_from(disk, name, last_block)?;
        return Ok(if is_whole { Finding::Continued } else { Finding::OtherContents });
    }
    let is_later = if crash.was_synced(stat) {
        true
    } else if disk.created_ns(name).is_some_and(|created_ns| may_replace(created_ns, stat, name, catalog)) {
        !has_lost_block(disk, store, name, &entry.content)?
    } else if stat.kind == Kind::File {
        may_follow(stat, entry)
            && (crash.has_spared(entry, stat) || extends())
            && !has_lost_block(disk, store, name, &entry.content)?
    } else {
        may_follow(stat, entry)
    };
    Ok(if is_later { Finding::Later } else { Finding::OtherContents })
}

/// A stored chunk is downloaded only if the local file has zeros in its place.
fn has_lost_block(disk: &Disk, store: &Store, name: &Name, stored: &Content) -> Result<bool> {
    let (stat, file) = disk.pin(name)?;
    let within_file = |range: Range<u64>| range.start.min(stat.stamp.bytes)..range.end.min(stat.stamp.bytes);
    for (range, chunk) in ranges(stored.chunks()).zip(stored.chunks()) {
        let local = file.read(within_file(range.clone()))?;
        if has_new_zeros(range.start, &local, &[]) && hash(&local) != chunk.hash {
            match store.contents(chunk) {
                Ok(bytes) if has_new_zeros(range.start, &local, &bytes) => return Ok(true),
                Ok(_) => {}
                // The local file is then the only one.
                Err(error) if is_damage(&error) => return Ok(false),
                Err(error) => return Err(error),
            }
        }
    }
    if let Content::Inline(bytes) = stored
        && has_new_zeros(0, &file.read(within_file(0..stored.bytes()))?, bytes)
    {
        return Ok(true);
    }
    has_zeros_from(disk, name, stored.bytes())
}

/// Whether the file has a block of zeros at or after this offset.
fn has_zeros_from(disk: &Disk, name: &Name, mut at: u64) -> Result<bool> {
    let (stat, file) = disk.pin(name)?;
    while at < stat.stamp.bytes {
        let end = stat.stamp.bytes.min((at + 1).next_multiple_of(CHUNK_BYTES_MAX));
        if has_new_zeros(at, &file.read(at..end)?, &[]) {
            return Ok(true);
        }
        at = end;
    }
    Ok(false)
}
