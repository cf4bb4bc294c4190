//! Opens a database that has appeared while the application runs, and gives it a mirror.

use super::Worker;
use crate::formats::first_page::MAGIC;
use crate::frontend::capture::context::Result;
use crate::frontend::capture::decide::machine::Outcome;
use crate::frontend::capture::mirror::Mirror;
use crate::frontend::capture::mirror::own::OwnMirror;
use crate::frontend::capture::mirror::spare::Spare;
use crate::frontend::capture::mirror::state::State;
use crate::frontend::capture::platform::os::Version;
use crate::frontend::capture::run::follower;
use crate::frontend::capture::run::succession;
use crate::frontend::capture::source::{ReadError, Source};
use crate::frontend::capture::start::rebuild::{Arrival, upload};
use crate::local::engine::Layout;
use crate::sys::guard::lock;
use highwater_client::code::{Code, Coded as _};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// A new database that was written this recently is still being set up.
const CREATION_GAP: Duration = Duration::from_millis(100);
/// How long a new database may stay uncaptured while it is written without a gap.
const CREATION_MAX: Duration = Duration::from_secs(2);
/// After this many files of a name were replaced before their turn, the next one keeps it. Older files go first, so a
/// name that is saved more often than the others would never get one.
const LOST_TURNS_MAX: u32 = 3;
const FIRST_COMMIT: u64 = 1;

impl Worker {
    pub(super) fn open(&mut self, is_awaited: bool) -> Result<Outcome> {
        let mirror = self.make_mirror(is_awaited);
        lock(&self.shared.queue).keeps_turn = false;
        // Nothing shows how a new file was written before it was found. A program that has locked it, and has then
        // written nothing throughout a comparison, may keep that lock for good.
        if let (Err(error), Some(source)) = (&mirror, &self.source)
            && error.kind() == Code::ExclusiveLock
        {
            source.accept_unwritten_lock();
        }
        let mirror = mirror?;
        let responded_at = lock(&self.shared.queue).responded_at;
        self.monitor.check_use(&self.context, None, responded_at);
        let Some(mirror) = mirror else { return Ok(Outcome::NoDatabase) };
        mirror.replication.push();
        mirror.set_file_lsn(mirror.engine.last_lsn());
        lock(&self.shared.queue).page_size = mirror.engine.page_size();
        self.shared.mirror.get_or_init(|| mirror);
        self.publish_access();
        Ok(Outcome::Succeeded)
    }

    fn make_mirror(&mut self, is_awaited: bool) -> Result<Option<Mirror>> {
        if self.source.is_none() && !is_awaited && self.is_being_created() {
            return Ok(None);
        }
        let Some(source) = self.open_source()? else { return Ok(None) };
        let mut spare = succession::await_ends(&self.context, &source)?;
        let has_own_mirror = spare.is_some() || self.own_mirror != OwnMirror::None;
        if self.context.root().is_some() && self.context.has_mirror()? != has_own_mirror {
            return Err(OwnMirror::displaced(&self.context).into());
        }
        // This comes first, because the outage can end at any moment of an attempt.
        let may_have_predecessor = self.context.file_guard().is_some_and(|guard| !guard.knows_deletions());
        if let Some(predecessor) = self.context.predecessor() {
            // Why an earlier attempt has failed stays in the status.
            let condition = self.saved_condition.as_ref().map(|condition| condition.message.clone());
            succession::record(&self.context, &predecessor, Some(source.database.id()), condition)?;
            if spare.is_none() {
                spare = succession::download(&mut self.context, &self.url, &predecessor, &mut self.own_mirror)?;
            }
        }
        if let Some(spare) = spare {
            return self.replace(spare, &source).map(Some);
        }
        if !self.context.has_mirror()? {
            if let Some(Err(error)) = self.context.claim_guard().map(|guard| guard.check_creation()) {
                return Err(self.context.error(error.kind(), format!("is not replicated yet: {error}")));
            }
            let uploaded = upload(&self.context, &self.url, &source, Arrival::DuringRun);
            if uploaded.as_ref().map_or_else(|error| error.kind() == Code::NotADatabase, |has_commit| !has_commit) {
                source.note_emptied();
            }
            let is_stream_taken = uploaded.as_ref().is_err_and(|error| error.kind() == Code::NotEmpty);
            if is_stream_taken && may_have_predecessor {
                let text = "is not replicated until it is known whether the stored database of that name was deleted";
                return Err(self.context.error(Code::Unreachable, text));
            }
            if is_stream_taken && self.find_renamed_predecessor()? {
                return self.make_mirror(is_awaited);
            }
            // A bind can fail after it has made the mirror.
            if self.context.has_mirror()? {
                self.own_mirror = OwnMirror::Made { lsn: FIRST_COMMIT };
            }
            // A new database may be saved again before its stream is created, and each next file likewise.
            let is_saved_again = self.context.root().is_some() && succession::is_superseded(&self.context, &source);
            if !(is_saved_again && matches!(uploaded, Ok(true))) {
                self.require_in_place().and(uploaded)?;
            }
        }
        let mirror = self.own_mirror.open(&self.context, &self.url)?;
        mirror.record(Vec::new());
        mirror.sync_history()?;
        Ok(Some(mirror))
    }

    /// Logs the file as the next commit of its predecessor's mirror. Until then, a failure keeps that for the next file.
    fn replace(&mut self, mut spare: Spare, source: &Arc<Source>) -> Result<Mirror> {
        let checksum = spare.engine.last_commit().checksum;
        State::update(&self.context, |state| {
            state.replaces.extend((!state.replaces.contains(&checksum)).then_some(checksum));
        })?;
        source.reader().state.miss();
        let image = self.take_image(&spare, source)?;
        let keeps_turn = spare.lost_turns >= LOST_TURNS_MAX;
        spare.lost_turns = spare.lost_turns.saturating_add(1);
        lock(&self.shared.queue).keeps_turn = keeps_turn;
        let is_gone = || source.ending().is_some() && !(keeps_turn && succession::is_superseded(&self.context, source));
        succession::await_turn(&self.context, || self.shared.end.get().is_some() || is_gone())?;
        let mirror = spare.into_mirror();
        self.own_mirror = OwnMirror::Opened(mirror.engine.binding().lineage);
        // With files, that wait has covered only a part of what precedes it.
        if let Some(guard) = self.context.overwrite_guard().filter(|_| self.context.file_guard().is_some()) {
            mirror.send_in_turn(guard.clone(), mirror.engine.last_lsn());
        }
        // It has had its turn, and takes no other.
        mirror.set_file_lsn(mirror.engine.last_lsn() + 1);
        succession::replace(&self.context, &mirror, &image).map(|()| mirror)
    }

    /// A start during an outage has not read which databases were renamed. Returns whether this adds a predecessor.
    fn find_renamed_predecessor(&self) -> Result<bool> {
        let (context, file) = (&self.context, &self.context.source.database);
        let name = context.root().and_then(|root| file.strip_prefix(root).ok()?.to_str());
        let (Some(setup), Some(guard), Some(name), None) =
            (&context.setup, context.claim_guard(), name, context.predecessor())
        else {
            return Ok(false);
        };
        let Some(end) = guard.find_renamed(name)? else { return Ok(false) };
        let is_current = end.is_current(&self.url, &context.options)?;
        if is_current {
            setup.add_predecessor(file, end);
        }
        Ok(is_current)
    }

    /// `None` until the file has a commit.
    fn open_source(&mut self) -> Result<Option<Arc<Source>>> {
        // Once its database has left, any file of that name is the next capture's.
        if self.source.is_some() || self.shared.end.get().is_some() {
            return Ok(self.source.clone());
        }
        let Some(source) = self.context.open_source()? else { return Ok(None) };
        let view = match source.view() {
            Err(ReadError::Ended) => return Ok(None),
            view => view.map_err(|error| self.context.unreadable(error))?,
        };
        let is_locked = source.is_locked()?;
        let version = Version::at(&self.context.source.database)?;
        let has_changed = std::mem::replace(&mut self.last_version, version) != version;
        let is_member = self.context.root().is_some();
        match view.defect {
            // An examination would take it for a database again at once, since its log might have the missing pages.
            Some(_) if is_member && !is_locked && is_cut_short_beside_log(&self.context.source, &view.header) => {
                return Err(self.context.error(Code::Io, "is captured once the copy that is writing it has ended"));
            }
            // The program has changed it since the examination. It is found again once it is a database.
            Some(_) if is_member && !is_locked => source.note_emptied(),
            Some(why) if !has_changed && !is_locked => return Err(self.context.not_a_database(why)),
            None if view.pages > 0 || self.context.is_blank.load(Ordering::SeqCst) => {}
            _ => return Ok(None),
        }
        if let Some(log) = self.context.predecessor().and_then(|predecessor| predecessor.log) {
            source.note_earlier_log(log)?;
        }
        source.reader().was_used |= is_locked || self.context.source.sidecar("-shm").exists();
        self.source = Some(source);
        let mut queue = lock(&self.shared.queue);
        queue.source.clone_from(&self.source);
        follower::start(&self.shared, &queue)?;
        self.require_in_place().map(|()| self.source.clone())
    }

    /// A file that is built and then renamed or deleted is spared an upload.
    fn is_being_created(&mut self) -> bool {
        let layout = &self.context.source;
        if self.context.is_source_empty() || layout.sidecar("-wal").exists() {
            return false;
        }
        let modified = layout.database.metadata().and_then(|file| file.modified());
        if !modified.is_ok_and(|time| time.elapsed().is_ok_and(|idle| idle < CREATION_GAP)) {
            self.created_at = None;
            return false;
        }
        self.created_at.get_or_insert_with(Instant::now).elapsed() < CREATION_MAX
    }
}

/// `header` is that of a file which is no complete database.
fn is_cut_short_beside_log(layout: &Layout, header: &[u8]) -> bool {
    let has_log = |suffix| layout.sidecar(suffix).metadata().is_ok_and(|log| log.len() > 0);
    header.starts_with(MAGIC) && ["-wal", "-journal"].into_iter().any(has_log)
}
