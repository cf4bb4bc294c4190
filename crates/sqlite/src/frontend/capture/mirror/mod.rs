//! The mirror: a bound database that gets its commits from capture instead of a SQLite connection.

pub(super) mod divergence;
pub(super) mod history;
pub(super) mod image;
pub(super) mod own;
pub(super) mod spare;
pub(super) mod stage;
pub(super) mod state;
pub(super) mod turn;

use super::access;
use super::advice;
use super::context::{CaptureError, Context, Result};
use super::decide::contents::Contents;
use super::faults::is_missing_or_mixed;
use super::health::{Ages, Condition};
use super::setup::Setup;
use super::source::{Source, Span};
use crate::formats::btree::Uses;
use crate::formats::meta::Meta;
use crate::formats::record::{Event, lock_page, page_hash};
use crate::local::engine::open::{Observer, open_meta, recover_closed, remove_if_exists};
use crate::local::engine::pages::PageTable;
use crate::local::engine::shared_file::Naming;
use crate::local::engine::{
    AppendFailed, Ceiling, CommitShape, Engine, Layout, OpenError, OpenOptions, PageNumber, StopCode, StopReason,
};
use crate::local::shared::Word;
use crate::remote::handover::watch::OwnerWatch;
use crate::remote::replicator::nodes::remember;
use crate::remote::replicator::{ConnectOptions, Replication};
use crate::remote::snapshot::{Scheduler, is_marked_damaged};
use crate::sys::guard::lock;
use highwater_client::Options as ClientOptions;
use highwater_client::code::{Class, Code, Coded as _};
use highwater_disk::OpenMode;
use history::{Entry, History, Past};
use image::{Difference, Image};
use stage::{Base, OpenMirror, Stage, mark_as_wal};
use state::State;
use std::io;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// Recently logged pages that stay in memory. A page that is neither there nor in the mirror's file is logged whole.
const RECENT_BYTES: u64 = 8 << 20;
/// Log bytes after which the mirror is checkpointed. Frames wait meanwhile.
const CHECKPOINT_BYTES: u64 = 8 << 20;
/// An idle mirror keeps less log than this. Giving it up costs three syncs.
const IDLE_LOG_BYTES_MAX: u64 = 256 << 10;

type Logged = std::result::Result<(), AppendFailed>;
/// Reads the page at this place in a commit.
type ReadPage<'a> = &'a mut dyn FnMut(usize, &mut [u8]) -> io::Result<()>;

pub(crate) struct Mirror {
    pub engine: Arc<Engine>,
    pub replication: Arc<Replication>,
    pub snapshots: Arc<Scheduler>,
    pub owner: Arc<OwnerWatch<fn() -> ClientOptions>>,
    context: Context,
    ages: Mutex<Ages>,
    history: Mutex<History>,
    /// As of the last commit. `None` until one has needed them.
    contents: Mutex<Option<Contents>>,
    /// Its engine is kept for the next capture, so this one must neither write nor close it.
    is_handed_over: AtomicBool,
}

/// Writes every logged commit of a closed database into its file, even if it has stopped.
pub(super) fn recover_bound(context: &Context, layout: &Layout, observer: Observer<'_>) -> Result<Meta> {
    match recover_closed(&context.disk, &layout.database, observer) {
        Ok(()) | Err(OpenError::Reset { .. }) => {}
        // Catching up finishes a replacement that was interrupted.
        Err(OpenError::Missing { .. }) if open_meta(&*context.disk, layout)?.1.stop.is_some() => {}
        Err(error) => return Err(error.into()),
    }
    Ok(open_meta(&*context.disk, layout)?.1)
}

/// Recovers the mirror. Its log also has the end of the history, which a crash may have lost.
pub(super) fn recover(context: &Context) -> Result<Meta> {
    let Context { disk, mirror: layout, .. } = context;
    // A mirror must never become a standby while the application runs.
    remove_if_exists(&**disk, &layout.role())?;
    if ConnectOptions::default().or_remembered(&**disk, layout).is_err() {
        remember(&**disk, &layout.database, &context.options.nodes.clone().unwrap_or_default())?;
    }
    let meta = open_meta(&**disk, layout)?.1;
    // During a start, the log may hold other machines' commits, which the source never had.
    let is_own = State::load(context)?.base_checksum.is_none();
    if !is_own || !Past::load(context, meta.checkpoint).has_last {
        return recover_bound(context, layout, &mut |_, _| Ok(()));
    }
    let mut history = History::open(context)?;
    let mut page = vec![0; meta.binding.page_size as usize];
    let mut replaced = Vec::new();
    let recovered = recover_bound(context, layout, &mut |event, file| {
        match event {
            Event::Begin(_) => {}
            Event::Pages { numbers, .. } => {
                for &number in *numbers {
                    if file.read_at(&mut page, u64::from(number - 1) * u64::from(meta.binding.page_size))? == page.len()
                    {
                        replaced.push(page_hash(number, &page));
                    }
                }
            }
            Event::Commit { header, checksum, .. } => {
                history.push(Entry { lsn: header.lsn, checksum: *checksum, replaced: std::mem::take(&mut replaced) });
            }
        }
        Ok(())
    })?;
    history.write()?;
    Ok(recovered)
}

/// The file of a mirror that this process has not opened.
pub(super) fn closed_base(context: &Context, meta: &Meta) -> io::Result<Base> {
    let file = context.disk.open(&context.mirror.database, OpenMode::Read)?;
    Ok(Base { file, page_size: meta.binding.page_size, at: meta.checkpoint })
}

/// Checks every page of the recovered mirror. Opening it trusts a file whose size and time are unchanged.
pub(super) fn verify(context: &Context, meta: &Meta) -> Result<()> {
    let io_error = OpenError::io(&context.mirror);
    let file = context.disk.open(&context.mirror.database, OpenMode::Read).map_err(&io_error)?;
    let total = u64::from(meta.checkpoint.pages) * u64::from(meta.binding.page_size);
    let mut done = 0;
    let table = PageTable::new(meta.binding.page_size, meta.checkpoint.pages, 0);
    let checksum = table.scan(&*file, &mut |page| {
        done += page.len() as u64;
        if done.is_multiple_of(1 << 20) || done == total {
            context.progress("verifying", done, total);
        }
    });
    if checksum.map_err(&io_error)? == meta.checkpoint.checksum && file.length()? >= total {
        return Ok(());
    }
    let path = context.mirror.database.display().to_string();
    Err(OpenError::Foreign { path, what: "its checksum differs".into(), url: meta.binding.url.clone() }.into())
}

/// Why a mirror is no longer replicated, with capture's advice in place of the extension's.
pub(super) fn stopped(context: &Context, url: &str, StopReason { code, text }: StopReason) -> CaptureError {
    let text = match advice::describe_stop(code) {
        Some(what) => format!("{what}. {}", advice::after_stop(context, url, code)),
        None if code == StopCode::LogFailed => {
            format!("capture's private copy has failed ({text}). The next start repairs or rebuilds it")
        }
        None => text,
    };
    context.error(code.kind(), format!("is no longer replicated: {text}"))
}

/// Whether the program has deleted or overwritten the mirror's files, or made them read-only.
fn needs_new_files(error: &io::Error) -> bool {
    is_missing_or_mixed(error) || error.kind() == io::ErrorKind::PermissionDenied
}

fn before_claim(context: &Context, engine: &Engine) -> std::result::Result<(), String> {
    if let Some(guard) = context.claim_guard() {
        guard.check()?;
    }
    if context.has_started_in_outage {
        let meta = engine.meta().clone();
        if divergence::has_diverged(context, &meta).map_err(|error| error.to_string())? {
            let text = "the stream has gone back to older data, and another machine has written to it since";
            engine.stop(StopReason::new(StopCode::Fenced, text));
            return Err(text.to_owned());
        }
    }
    if engine.progress().acknowledged_lsn == 0 {
        access::record_before_upload(context, &engine.binding().url).map_err(|error| error.to_string())?;
    }
    Ok(())
}

impl Mirror {
    /// Nothing is sent before the first commit or claim.
    pub fn open(context: &Context) -> Result<Self> {
        Self::replicate(context, Self::attach(context)?)
    }

    fn attach(context: &Context) -> Result<Arc<Engine>> {
        let max_pending_bytes = context.options.max_pending_bytes;
        let options = OpenOptions { sync_close_ms: 0, max_pending_bytes, ..OpenOptions::default() };
        // The program may copy a backup over its folder, which must not reach the memory of a running capture.
        let naming = if context.setup.is_some() { Naming::Unnamed } else { Naming::Named };
        match Engine::attach_with(context.disk.clone(), &context.mirror.database, options, naming) {
            Err(OpenError::Reset { reason, url }) => Err(stopped(context, &url, reason)),
            attached => Ok(attached?),
        }
    }

    fn replicate(context: &Context, engine: Arc<Engine>) -> Result<Self> {
        let history = Mutex::new(History::open(context).inspect_err(|_| engine.close())?);
        super::Retention::apply(context, engine.progress().acknowledged_lsn > 0)?;
        engine.copy_id_suffix.get_or_init(|| context.setup.as_ref().map_or("", Setup::id_suffix));
        let guarded = context.clone();
        engine.before_claim.get_or_init(|| Box::new(move |engine| before_claim(&guarded, engine)));
        if let Some(guard) = context.file_guard().cloned() {
            let commit = engine.meta().acknowledged_lsn;
            engine
                .ceilings
                .files
                .get_or_init(|| Ceiling::at(commit, move |_| if guard.is_settled() { u64::MAX } else { 0 }));
        }
        engine.keep_recent_pages(RECENT_BYTES);
        engine.end_spent_segments_from(IDLE_LOG_BYTES_MAX);
        let replication = Replication::start_with(engine.clone(), context.client())?;
        let mut owner = OwnerWatch::new(engine.clone(), ClientOptions::from_environment as fn() -> ClientOptions);
        if context.root().is_some() {
            owner.join_directory();
        }
        let owner = Arc::new(owner);
        let watch = owner.clone();
        let snapshots = Scheduler::new(engine.clone(), Box::new(ClientOptions::from_environment));
        let scheduler = snapshots.clone();
        replication.on_poll(Box::new(move |may_write| {
            watch.poll();
            if may_write {
                scheduler.poll();
            }
        }));
        let mut ages = Ages::default();
        ages.logged(engine.last_lsn(), Instant::now());
        let (context, ages, contents) = (context.clone(), Mutex::new(ages), Mutex::default());
        Ok(Self {
            engine,
            replication,
            snapshots,
            owner,
            context,
            ages,
            history,
            contents,
            is_handed_over: false.into(),
        })
    }

    /// Whether it was closed with every commit in its stream.
    pub fn has_ended_in_order(&self) -> bool {
        let is_closed = self.engine.stop_reason().is_some_and(|reason| reason.code == StopCode::Closed);
        is_closed && self.engine.progress().acknowledged_lsn == self.engine.last_lsn()
    }

    /// What the mirror's own status shows as wrong.
    pub fn condition(&self) -> Option<Condition> {
        if let Err(error) = self.require_running() {
            return Some(Condition::of(&error));
        }
        if let Some(message) = self.engine.disk_error() {
            return Some(Condition::verbatim(Code::DiskFull, message));
        }
        if is_marked_damaged(&*self.context.disk, &self.context.mirror) {
            return Some(Condition::of_found_damage());
        }
        let trouble = self.replication.trouble();
        (!trouble.is_empty()).then(|| Condition::verbatim(self.replication.trouble_code(), trouble))
    }

    /// Whether its requests fail for another cause than an outage, so that no wait helps.
    pub fn is_refused(&self) -> bool {
        let code = self.replication.trouble_code();
        !self.replication.trouble().is_empty() && code != Code::Retrying && code.row().class != Class::Outage
    }

    /// How long ago the oldest commit that the stream lacks was logged.
    pub fn oldest_pending(&self) -> Duration {
        self.forget_sent();
        lock(&self.ages).oldest(Instant::now())
    }

    pub fn forget_sent(&self) {
        let acknowledged_lsn = self.engine.progress().acknowledged_lsn;
        lock(&self.ages).forget(acknowledged_lsn);
    }

    pub fn is_claimed(&self) -> bool {
        self.engine.shared.get(Word::Claimed) != 0
    }

    /// What identifies the claim that this run has made in a bucket.
    pub fn own_claim(&self) -> Option<String> {
        let meta = self.engine.meta().clone();
        divergence::last_claim(&self.context, &meta).filter(|_| self.is_claimed())
    }

    /// Whether it has stopped because of its own files, which were damaged, overwritten or deleted.
    pub fn is_lost(&self) -> bool {
        match self.engine.stop_reason().map(|reason| reason.code) {
            Some(StopCode::LogFailed) => true,
            Some(StopCode::Closed) | None => self.engine.corruption().is_some(),
            Some(_) => false,
        }
    }

    /// Stops it, because its files are no longer where a start would look for them.
    pub fn give_up(&self) {
        self.engine.stop(StopReason::new(StopCode::LogFailed, "its files were deleted or replaced"));
    }

    pub fn require_running(&self) -> Result<()> {
        let reason = self.engine.stop_reason().or_else(|| self.engine.corruption());
        reason.map_or(Ok(()), |reason| Err(self.error(AppendFailed::Stopped(reason))))
    }

    pub fn error(&self, failed: AppendFailed) -> CaptureError {
        let context = &self.context;
        match failed {
            AppendFailed::Stopped(reason) => stopped(context, &self.engine.binding().url, reason),
            AppendFailed::Io(error) if context.root().is_some() && needs_new_files(&error) => {
                self.give_up();
                context.error(Code::Io, format!("cannot be captured: {error}"))
            }
            AppendFailed::Full => context.error(Code::DiskFull, "cannot be captured until its disk has more space"),
            AppendFailed::PageSize { .. } => {
                context.error(Code::PageSize, "has a new page size; capture it to a new URL")
            }
            other => context.error(Code::Io, format!("cannot be captured: {other}")),
        }
    }

    /// Log bytes that are not in the mirror's file yet.
    fn checkpoint_lag_bytes(&self) -> u64 {
        let end = self.engine.confirmed_end();
        end.since(self.engine.meta().checkpoint.position)
    }

    pub fn needs_checkpoint(&self) -> bool {
        self.checkpoint_lag_bytes() >= CHECKPOINT_BYTES
    }

    pub fn sync_history(&self) -> io::Result<()> {
        lock(&self.history).sync(&self.context)
    }

    pub fn checkpoint(&self) -> io::Result<()> {
        if self.checkpoint_lag_bytes() == 0 {
            return Ok(());
        }
        // A start notices an incomplete history and reads the stream's, so a full disk need not keep the log.
        drop(self.sync_history());
        self.engine.replay_log()
    }

    pub fn base(&self) -> Base {
        Base { file: self.engine.database(), page_size: self.engine.page_size(), at: self.engine.last_commit() }
    }

    pub fn stage(&self) -> Stage<'_> {
        let mut stage = Stage::new(&self.context, self.base());
        stage.open_mirror = Some(self);
        stage
    }

    /// `None` if the source holds no commit.
    pub fn compare(&self, source: &Arc<Source>) -> Result<Option<Image>> {
        let (image, page_size) = (Image::take(source, self.stage())?, self.engine.page_size());
        if image.as_ref().is_some_and(|image| image.page_size != page_size) {
            let text = format!("does not fit its stream. VACUUM it with PRAGMA page_size={page_size}, or rename it");
            return Err(self.context.error(Code::PageSize, text));
        }
        Ok(image)
    }

    /// Without a log, only the image's [references](Image::references) keep damage from replacing an intact database.
    pub fn require_structure(&self, image: &Image, uses: Option<&Uses>) -> Result<()> {
        if uses.is_some_and(|uses| uses.first_unused.is_none()) {
            return Ok(());
        }
        // An encrypted database never passes. An unused page in the mirror excuses no other defect.
        let Some(mirrored) = image.mirror_references(&self.context)? else { return Ok(()) };
        if uses.is_some() && mirrored.first_unused.is_some() {
            return Ok(());
        }
        let Some(page) = uses.and_then(|uses| uses.first_unused) else {
            let text = "is damaged, so it is not replicated and the gate holds responses. Replace or delete it, or \
                start again to restore it";
            return Err(self.context.error(Code::Io, text));
        };
        // The program goes on with such a file, so its commits need protection like any others.
        let restore = advice::restore(&self.engine.binding().url, self.engine.last_lsn());
        self.context.notice(format!(
            "warning: its page {page} is never used. If it was copied while it was being written, it may lack rows; \
             {restore} restores the state before it"
        ));
        Ok(())
    }

    /// Makes the mirror equal to an image that differs in at most these pages.
    pub fn log_pages(&self, image: &Image, pages: &[PageNumber]) -> Logged {
        assert_eq!(self.engine.last_commit().checksum, image.base.at.checksum, "an image is logged onto its own base");
        if !pages.is_empty() {
            // The stream must not get a state that a power loss could take from the source.
            image.source.sync_all()?;
            let shape = CommitShape { page_size: image.page_size, pages_after: image.pages, pages };
            self.commit(shape, &mut |at, page| image.read(pages[at], page))?;
            self.note_logged();
        }
        image.source.mark_logged();
        Ok(())
    }

    /// The same after a comparison of the whole file.
    pub fn log_difference(&self, image: &Image, difference: &Difference) -> Logged {
        // A lost checkpoint would uncover these pages, which may never have been logged.
        let hidden = image.hidden_hashes()?;
        self.log_pages(image, &difference.pages)?;
        let last = self.engine.last_commit();
        assert_eq!(last.checksum, difference.checksum, "the mirror equals the image that it was compared with");
        self.record(hidden);
        self.note_logged();
        Ok(())
    }

    /// Makes the mirror equal to the image of another database. That may have the same schema cookie, so the commit has
    /// every page, which tells replicas to read the schema again.
    pub fn log_whole(&self, image: &Image, mut difference: Difference) -> Logged {
        if !difference.pages.is_empty() {
            difference.pages = (1..=image.pages).filter(|number| *number != lock_page(image.page_size)).collect();
        }
        self.log_difference(image, &difference)
    }

    /// The same during a run. It says how to get the earlier database back.
    pub fn log_replacement(&self, image: &Image, difference: Difference) -> Logged {
        let before = self.engine.last_lsn();
        self.log_whole(image, difference)?;
        if self.engine.last_lsn() > before {
            let restore = advice::restore(&self.engine.binding().url, before);
            self.context.notice(format!("it replaces the database that had its name; {restore} restores that"));
        }
        Ok(())
    }

    fn append(&self, shape: CommitShape<'_>, read: ReadPage<'_>) -> Logged {
        let before = self.engine.last_lsn();
        let replaced = self.engine.page_hashes(shape.pages)?;
        self.engine.append_commit(shape, read)?;
        self.engine.confirm();
        assert_eq!(self.engine.last_lsn(), before + 1, "only capture writes the mirror");
        self.record(replaced);
        Ok(())
    }

    /// Adds to the history that the source has had the last commit, and has left these pages behind.
    pub fn record(&self, replaced: Vec<u64>) {
        let last = self.engine.last_commit();
        lock(&self.history).push(Entry { lsn: last.lsn, checksum: last.checksum, replaced });
    }

    /// Ends the logging of some commits.
    fn note_logged(&self) {
        lock(&self.ages).logged(self.engine.last_lsn(), Instant::now());
        // The next call writes the same entries again.
        drop(lock(&self.history).write());
    }

    /// Logs each transaction as one commit. The caller has synced the source.
    pub fn log_span(&self, span: &Span) -> Logged {
        for transaction in &span.transactions {
            let (pages, frames): (Vec<PageNumber>, Vec<u32>) =
                transaction.frames.range(..=transaction.pages_after).unzip();
            let shape = CommitShape {
                page_size: transaction.end.page_size,
                pages_after: transaction.pages_after,
                pages: &pages,
            };
            self.commit(shape, &mut |at, page| {
                span.read_page(frames[at], page)?;
                if pages[at] == 1 {
                    mark_as_wal(page);
                }
                // Before the commit is complete, so that overwritten frames never become one.
                if at + 1 < pages.len() || span.is_intact() {
                    Ok(())
                } else {
                    Err(io::Error::other("its -wal was reset"))
                }
            })?;
        }
        self.note_logged();
        Ok(())
    }
}

impl OpenMirror for Mirror {
    fn checkpoint(&self) -> io::Result<()> {
        Self::checkpoint(self)
    }

    fn page_hash(&self, number: PageNumber) -> io::Result<u64> {
        Ok(self.engine.page_hashes(&[number])?[0])
    }
}

impl Drop for Mirror {
    fn drop(&mut self) {
        if *self.is_handed_over.get_mut() {
            return;
        }
        // Closing may checkpoint.
        drop(self.sync_history());
        self.engine.close();
    }
}
