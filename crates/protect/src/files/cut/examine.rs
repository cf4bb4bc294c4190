//! Examines changed paths, and pins their contents for the cut.

use super::host::{Host, PinOf};
use super::logs::{Lag, TextLog};
use super::reading::{Reader as _, Reading, Reuse, check_size};
use super::state::{Cutter, Examined};
use crate::error::Result;
use crate::files::entry::{Content, Entry, Kind, Pinned, Stat, hash, ranges};
use crate::files::name::Name;
use highwater_base::planted::{Bug, active};
use std::collections::BTreeSet;
use std::io::{self, ErrorKind};

/// The catalog is held in memory, and a server's stream has at most 524,288 chunks.
pub(crate) const PATHS_MAX: usize = 500_000;
/// A pinned file takes a descriptor, or memory for its copy. A cut with more uploads those, and continues.
const OPEN_FILES_MAX: usize = 224;
const COPIES_MAX: usize = 4_096;
const COPIED_BYTES_MAX: u64 = 16 << 20;
/// Those limits are checked whenever this many more files are pinned.
const PINNED_STEP: usize = 32;
/// How long one cut waits for files that have just become empty.
const EMPTY_WAIT_MS: u64 = 250;
const EMPTY_POLL_MS: u64 = 5;
/// The same for files that grow by this much in each poll, which is faster than most links.
const GROWTH_WAIT_MS: u64 = 400;
const GROWTH_POLL_MS: u64 = 20;
const GROWTH_BYTES_MIN: u64 = 1 << 20;
/// No file system's clock is coarser. A file that has not changed for this long cannot share its stamp.
pub(super) const TICK_MS_MAX: u64 = 2_000;
/// Hashing a larger log every few seconds would delay responses.
const WHOLE_LOG_BYTES_MAX: u64 = 8 << 20;

fn begins_with(file: &impl Pinned, stored: &Content) -> bool {
    match stored {
        Content::Inline(bytes) => file.read(0..stored.bytes()).is_ok_and(|start| *start == **bytes),
        Content::Chunks(chunks) => {
            ranges(chunks).zip(&**chunks).all(|(range, it)| file.read(range).is_ok_and(|part| hash(&part) == it.hash))
        }
        Content::Directory | Content::Link(_) => false,
    }
}

impl<H: Host> Cutter<H> {
    /// Examines these paths, and what may have changed below them.
    pub(super) fn examine(&mut self, mut unread: BTreeSet<Name>) -> Result<()> {
        // Invariant 2: an event names only the link through which the file was written.
        let inodes = unread.iter().filter_map(|name| self.known.paths().get(name)).map(|version| version.stamp.inode);
        let links = Vec::from_iter(inodes.flat_map(|inode| self.known.names_of(inode)).cloned());
        unread.extend(links.into_iter().filter(|_| !active(Bug::FilesIgnoreHardLinks)));
        for name in &unread {
            if let Some(version) = self.known.paths().get(name)
                && version.stamp.bytes > self.wait_bytes
                && self.catalog.entries.contains_key(name)
            {
                let is_recorded = !self.pending.contains(name) && !self.draft.has(name);
                self.draft.renamed.entry(version.stamp.inode).or_insert((name.clone(), version.stamp, is_recorded));
            }
            self.known.distrust(name);
            // Before the other paths, one of which may be its new name.
            let is_gone = self.known.is_directory(name) && matches!(self.host.stat(name), Ok(None));
            if is_gone {
                self.forget(name);
            }
        }
        while let Some(name) = unread.pop_first() {
            let steps = self.draft.pinned.len() / PINNED_STEP;
            match self.examine_one(&name, &mut unread) {
                Ok(()) => {}
                // It has changed again, and an event says so.
                Err(error) if error.kind() == ErrorKind::NotFound => {
                    self.known.distrust(&name);
                    self.draft.has_missed = true;
                }
                Err(error) => self.note_failure(name, &error),
            }
            if self.draft.pinned.len() / PINNED_STEP > steps && self.has_pinned_enough() {
                self.check_pinned();
                self.upload_pinned()?;
            }
        }
        Ok(())
    }

    fn has_pinned_enough(&self) -> bool {
        let (copies, open): (Vec<_>, Vec<_>) = self.draft.pinned.values().partition(|file| file.reading.is_copy());
        let copied_bytes: u64 = copies.iter().map(|file| file.reading.stat.stamp.bytes).sum();
        open.len() >= OPEN_FILES_MAX || copies.len() >= COPIES_MAX || copied_bytes >= COPIED_BYTES_MAX
    }

    fn examine_one(&mut self, name: &Name, unread: &mut BTreeSet<Name>) -> io::Result<()> {
        if name.is_root() {
            self.pending.remove(name);
            return self.list(name, unread);
        }
        // An old event can name a path whose folder is a symbolic link now, and that must not be followed.
        let is_reachable = name.parent().is_none_or(|parent| self.known.is_directory(&parent));
        let is_plain = is_reachable && !name.belongs_to(|it| self.databases.contains(it));
        let Some(stat) = (if is_plain { self.host.stat(name)? } else { None }) else {
            self.forget(name);
            return Ok(());
        };
        if !self.known.is_unchanged(name, &stat) {
            self.end_lag_of_empty(name);
            if self.known.paths().len() >= PATHS_MAX && !self.known.paths().contains_key(name) {
                return Err(io::Error::other(format!("the directory has more than {PATHS_MAX} paths")));
            }
            if stat.kind != Kind::Directory && self.known.is_directory(name) {
                self.forget(name);
            }
            match stat.kind {
                Kind::Directory => self.stage(name, &stat, Content::Directory),
                Kind::Link => {
                    let target = self.host.read_link(name)?;
                    self.stage(name, &stat, Content::Link(target.into()));
                }
                Kind::File => {
                    // A new name may have been written before it was known as a link.
                    let links = self.known.names_of(stat.stamp.inode).filter(|it| *it != name);
                    let is_new = !self.known.has_inode(name, stat.stamp.inode);
                    unread.extend(links.filter(|_| is_new).cloned());
                    self.examine_file(name, stat)?;
                }
            }
        }
        if stat.kind == Kind::Directory { self.list(name, unread) } else { Ok(()) }
    }

    /// Invariant 2: whatever was created before the watch has no event.
    fn list(&mut self, folder: &Name, unread: &mut BTreeSet<Name>) -> io::Result<()> {
        let names = self.host.list(folder)?;
        if !active(Bug::FilesSkipListing) {
            unread.extend(names);
        }
        let known = folder.below(self.known.paths()).map(|(name, _)| name);
        unread.extend(known.filter(|name| !name.bytes()[folder.bytes().len() + 1..].contains(&b'/')).cloned());
        Ok(())
    }

    fn examine_file(&mut self, name: &Name, stat: Stat) -> io::Result<()> {
        if let Some(content) = self.draft.moved.get(&stat.stamp).cloned() {
            let is_stored = self.host.keep(&content);
            if is_stored {
                self.stage(name, &stat, content);
                return Ok(());
            }
        }
        let previous = self.catalog.entries.get(name).map(|entry| entry.content.clone());
        let previous_bytes = previous.as_ref().map_or(0, Content::bytes);
        let (stat, pin) = self.pin_when_written(name, previous_bytes)?;
        check_size(&stat)?;
        let is_continued = self.continues_stored_version(name, &stat);
        let reuse = self.choose_reuse(name, &stat, &pin, is_continued);
        let is_grown_log = is_continued && self.host.lag(name) != Lag::Nothing;
        let awaited_bytes = if is_grown_log { stat.stamp.bytes - previous_bytes } else { stat.stamp.bytes };
        let is_busy = self.pending.is_busy(name) && self.known.has_inode(name, stat.stamp.inode);
        let earlier = self.draft.pinned.remove(name);
        self.accept(name, &stat);
        if awaited_bytes > self.wait_bytes || is_busy {
            // A new file may take its old name at once, so its stored version moves with it until it has been read.
            if let Some(content) = self.version_before_rename(name, &stat, &pin) {
                let is_stored = self.host.keep(&content);
                self.draft
                    .entries
                    .extend(is_stored.then(|| (name.clone(), Entry { attributes: stat.attributes, content })));
            }
            self.pending.add(name, stat.stamp.bytes, Some(self.draft.at.first_pass), self.host.reader().now_ms());
            return Ok(());
        }
        self.pending.remove(name);
        // The second read shows whether a large file has only grown.
        let has_grown = |previous| {
            if pin.is_copy() { begins_with(&pin, previous) } else { is_continued && reuse != Reuse::Nothing }
        };
        if !previous.as_ref().is_none_or(has_grown) {
            self.draft.replaced.insert(name.clone());
        }
        let (pinned, previous) = ((stat, pin), previous.as_ref().map_or(&[][..], Content::chunks));
        let mut reading = match earlier {
            Some(Examined { reading, .. }) if reading.can_follow(&pinned) => {
                reading.follow(self.host.reader(), pinned)?
            }
            _ => Reading::begin(self.host.reader(), pinned, previous, reuse)?,
        };
        reading.is_spooled = !previous.is_empty() || self.draft.torn.contains_key(name);
        if let Some((_, hot)) = self.draft.torn.get(name) {
            reading.refresh(self.host.reader(), hot)?;
        }
        self.draft.pinned.insert(name.clone(), Examined { reading, is_continued });
        Ok(())
    }

    /// What the catalog has of this large file under another name.
    fn version_before_rename(&self, name: &Name, stat: &Stat, pin: &PinOf<H>) -> Option<Content> {
        let &(ref old_name, old, is_recorded) =
            self.draft.renamed.get(&stat.stamp.inode).filter(|(old_name, ..)| old_name != name)?;
        let content = &self.catalog.entries.get(old_name)?.content;
        if old.after_rename() == stat.stamp.after_rename() && is_recorded {
            return Some(content.clone());
        }
        // The beginning of a new version must not replace a complete one, and a new file can reuse an inode.
        let may_replace = !self.catalog.entries.contains_key(name) || self.host.lag(old_name) != Lag::Nothing;
        let first = content.chunks().first()?;
        let is_same_file = may_replace && pin.read(0..first.bytes.into()).is_ok_and(|bytes| hash(&bytes) == first.hash);
        (is_same_file && !self.catalog.torn.contains(old_name)).then(|| content.clone())
    }

    fn pin_when_written(&mut self, name: &Name, previous_bytes: u64) -> io::Result<(Stat, PinOf<H>)> {
        // Invariant 4: the file may be gone by the time of its upload.
        let (mut stat, mut pin) = self.host.reader().pin(name)?;
        // Invariant 3: most programs rewrite a file by emptying it first.
        let may_refill = previous_bytes > 0 && !active(Bug::FilesStoreEmptied);
        while stat.stamp.bytes == 0 && may_refill && self.draft.emptied_ms < EMPTY_WAIT_MS {
            self.let_program_run(EMPTY_POLL_MS);
            self.draft.emptied_ms += EMPTY_POLL_MS;
            (stat, pin) = self.host.reader().pin(name)?;
        }
        // A file that is being copied in may soon be too large to wait for, and its beginning is worth nothing.
        let mut earlier_bytes = self.known.paths().get(name).map_or(0, |it| it.stamp.bytes);
        while (earlier_bytes + GROWTH_BYTES_MIN..=self.wait_bytes).contains(&stat.stamp.bytes)
            && stat.stamp.changed_ms() + GROWTH_POLL_MS >= self.host.reader().now_ms()
            && self.draft.followed_ms < GROWTH_WAIT_MS
        {
            earlier_bytes = stat.stamp.bytes;
            self.let_program_run(GROWTH_POLL_MS);
            self.draft.followed_ms += GROWTH_POLL_MS;
            (stat, pin) = self.host.reader().pin(name)?;
        }
        Ok((stat, pin))
    }

    fn let_program_run(&mut self, ms: u64) {
        self.host.reader().resume();
        self.host.sleep(ms);
    }

    /// Decides how much of the file is read. If it is a text log, its later appends may lag.
    fn choose_reuse(&mut self, name: &Name, stat: &Stat, pin: &PinOf<H>, is_continued: bool) -> Reuse {
        let whole_bytes_max = match self.host.lag(name) {
            Lag::Nothing => u64::MAX,
            Lag::Everything => WHOLE_LOG_BYTES_MAX,
            Lag::AppendedText => match TextLog::new(stat, pin) {
                Some(log) => {
                    // An earlier entry stays, so that a rewrite whose event is still to come is not taken for an append.
                    self.host.inbox(|inbox| _ = inbox.text_logs.entry(name.clone()).or_insert(log));
                    WHOLE_LOG_BYTES_MAX
                }
                // A binary log holds data, and a write in its middle must be found.
                None => u64::MAX,
            },
        };
        let mut sweep = self.sampled_logs.remove(name).unwrap_or_default();
        if !is_continued || self.draft.torn.contains_key(name) {
            return Reuse::Nothing;
        }
        if self.is_closing || stat.stamp.bytes <= whole_bytes_max {
            return Reuse::FirstRead;
        }
        let stored = &self.catalog.entries[name].content;
        if stat.stamp.bytes > stored.bytes() {
            sweep.note_write();
        }
        let may_sweep = self.draft.sends_lagging && !self.draft.has(name);
        let swept = if may_sweep { sweep.advance(stored.chunks().len()) } else { 0..0 };
        if !sweep.is_done(stored.chunks().len()) {
            self.sampled_logs.insert(name.clone(), sweep);
        }
        Reuse::BothReads { swept }
    }

    /// Whether this is the file that the catalog has, and it has grown or was not written since.
    fn continues_stored_version(&self, name: &Name, stat: &Stat) -> bool {
        let Some(Entry { attributes, content }) = self.catalog.entries.get(name) else { return false };
        let is_unwritten = stat.stamp.bytes == content.bytes() && stat.attributes.modified_ns == attributes.modified_ns;
        (stat.stamp.bytes > content.bytes() || is_unwritten)
            && self.known.has_inode(name, stat.stamp.inode)
            && !self.pending.contains(name)
            && self.draft.pinned.get(name).map_or(!self.draft.has(name), |earlier| earlier.is_continued)
    }

    /// It precedes the read, after which emptying the file may be a change again.
    fn end_lag_of_empty(&mut self, name: &Name) {
        if self.known.paths().get(name).is_some_and(|it| it.kind == Kind::File && it.stamp.bytes == 0) {
            self.host.inbox(|inbox| inbox.empty_files.remove(name));
        }
    }

    /// Notes that the path exists in this version.
    fn accept(&mut self, name: &Name, stat: &Stat) {
        // Merely opening a deleted database leaves an empty file.
        let is_new = stat.stamp.bytes > 0 && self.known.paths().get(name).is_none_or(|it| it.stamp.bytes == 0);
        if stat.kind == Kind::File && is_new && self.host.lag(name) == Lag::Nothing {
            self.deletions.note_new_path();
        }
        self.known.insert(name, stat);
        self.deletions.files.remove(name);
        self.pending.troubles.remove(name);
        self.unsent_times.remove(name);
        self.draft.discard(name);
        self.draft.marked.insert(name.clone());
    }

    fn stage(&mut self, name: &Name, stat: &Stat, content: Content) {
        self.accept(name, stat);
        self.pending.remove(name);
        self.draft.entries.insert(name.clone(), Entry { attributes: stat.attributes, content });
    }

    /// Notes that the path is gone, with all below it.
    fn forget(&mut self, gone: &Name) {
        self.draft.has_missed = true;
        let known = gone.below(self.known.paths()).map(|(name, _)| name);
        let troubled = gone.below(&self.pending.troubles).map(|(name, _)| name);
        let settled_ms = self.host.reader().now_ms().saturating_sub(TICK_MS_MAX);
        for name in Vec::from_iter(known.chain(troubled).chain([gone]).cloned()) {
            self.end_lag_of_empty(&name);
            let version = self.known.remove(&name);
            self.sampled_logs.remove(&name);
            self.unsent_times.remove(&name);
            self.pending.mapped.remove(&name);
            if self.host.lag(&name) == Lag::AppendedText {
                self.host.inbox(|inbox| inbox.text_logs.remove(&name));
            }
            let is_recorded = !self.draft.has(&name) && !self.pending.contains(&name);
            let stored = version.filter(|it| is_recorded && it.is_trusted && it.stamp.changed_ms() < settled_ms);
            if let Some((version, entry)) = stored.zip(self.catalog.entries.get(&name)) {
                self.draft.moved.insert(version.stamp, entry.content.clone());
            }
            // Invariant 10: a path that was never seen here is not deleted.
            if version.is_some() && self.catalog.has(&name) {
                self.deletions.extend_run(self.draft.since_ms);
                self.deletions.files.insert(name.clone(), self.draft.at);
                self.draft.replaced.insert(name.clone());
            }
            if !self.catalog.has(&name) && !name.belongs_to(|it| self.databases.contains(it)) {
                self.draft.vanished.insert(name.clone());
            }
            self.draft.discard(&name);
            self.pending.remove(&name);
            self.draft.marked.insert(name);
        }
    }

    /// Invariant 2: its stored version stays, as does all below it.
    pub(super) fn note_trouble(&mut self, name: &Name, error: &io::Error) {
        if active(Bug::FilesDeleteUnreadable) {
            return self.forget(name);
        }
        self.known.distrust(name);
        self.deletions.files.remove(name);
        self.pending.remove(name);
        self.pending.troubles.insert(name.clone(), error.to_string());
        self.draft.marked.insert(name.clone());
    }

    /// Has the next pass read a path again, although it has no event.
    pub fn revisit(&mut self, name: Name) {
        self.known.distrust(&name);
        self.draft.revisited.insert(name);
    }
}
