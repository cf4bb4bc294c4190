//! Gathers the facts about a source whose mirror is usable.

use super::decision::{Facts, File, MirrorState, Origin, Pages, Stream, Structure, Writer};
use super::install::is_being_overwritten;
use super::replay;
use crate::formats::btree::Uses;
use crate::formats::first_page::{HEADER_BYTES, has_later_format};
use crate::formats::meta::Meta;
use crate::formats::reserved::is_encrypted;
use crate::frontend::capture::closed;
use crate::frontend::capture::context::{CaptureError, Context, Result};
use crate::frontend::capture::mirror;
use crate::frontend::capture::mirror::history::Past;
use crate::frontend::capture::mirror::image::{Difference, Image};
use crate::frontend::capture::mirror::stage::Stage;
use crate::frontend::capture::mirror::state::State;
use crate::frontend::capture::platform::os::Identity;
use crate::frontend::capture::recovery;
use crate::frontend::capture::source::Source;
use crate::local::bind::BindError;
use crate::local::bind::existing::FileGeometry;
use crate::local::engine::integrity::PageScan;
use crate::remote::repair::SCHEMA_COOKIE;
use highwater_client::code::{Code, Coded as _};
use highwater_disk::OpenMode;
use std::io;
use std::sync::Arc;

const CHANGE_COUNTER: usize = 24;

/// What an examination can do without.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reads {
    Everything,
    /// The mirror was just checked against its checksum.
    OnlyToCompare,
    /// The caller goes on to capture, and then checks a source that is as it was closed.
    UnlessClosed,
}

/// The facts, and what they were found in.
pub(super) struct Examination {
    pub facts: Facts,
    /// `None` if the source is missing or unreadable.
    pub image: Option<Image>,
    /// The file that was read, even if it holds no commit.
    pub source: Option<Arc<Source>>,
    /// `None` also if it has another page size.
    pub difference: Option<Difference>,
    pub past: Past,
    /// Why the source or the stream's history could not be read.
    pub error: Option<CaptureError>,
    /// The comparison has also checked the mirror against its checksum.
    pub is_mirror_verified: bool,
    state: State,
    uses: Option<Uses>,
}

impl Facts {
    /// All that matters without a usable mirror.
    pub fn basic(context: &Context, stream: Stream, mirror: MirrorState) -> Self {
        let is_missing = context.is_source_empty() || is_being_overwritten(context);
        Self {
            adopt: context.options.adopt,
            stream,
            mirror,
            file: if is_missing { File::Missing } else { File::Changed },
            origin: Origin::NeverCaptured,
            writer: Writer::Unknown,
            is_open: false,
            has_wal: false,
            may_be_torn: true,
            is_earlier: false,
            is_only_in_wal: false,
            structure: Structure::Unchecked,
            pages: Pages::Unknown,
            has_read_history: stream != Stream::Database,
        }
    }
}

impl Examination {
    /// Compares the source with the mirror, whose file holds all its commits.
    pub fn new(context: &Context, meta: &Meta, stream: Stream, reads: Reads) -> Result<Self> {
        let mut state = State::load(context)?;
        // Setting that file aside would replace an existing database with a stranger's. It counts as never captured.
        let is_overtaken = state.is_import_overtaken(meta);
        if is_overtaken {
            state = State::default();
            state.forget_mirror();
        }
        let mut this = Self {
            facts: Facts::basic(context, stream, MirrorState::Usable),
            image: None,
            source: None,
            difference: None,
            past: Past::default(),
            error: None,
            is_mirror_verified: false,
            state,
            uses: None,
        };
        if this.facts.file != File::Missing {
            this.facts.file = this.compare(context, meta, reads)?;
        }
        if !matches!(this.facts.file, File::Missing | File::Equal) {
            this.past = if is_overtaken { Past::default() } else { Past::load(context, meta.checkpoint) };
            // The mirror went back to drop unsent commits, and nothing was written in their place.
            if this.facts.file == File::Behind && this.past.has_last {
                this.facts.file = File::Changed;
            }
            // Without capture's directory, only the `-wal` can show that the source had the stream's last commit.
            if let (None, Some(image), Some(difference)) = (this.state.source, &this.image, &this.difference) {
                this.past.has_last |= image.has_passed(meta.checkpoint.checksum, difference.checksum)?;
            }
            this.find_origin(context, meta);
            this.date_pages(meta);
            this.facts.adopt |= this.is_successor(context, meta)?;
            if this.state.unchecked && this.difference.is_some() {
                this.check_structure(context, meta)?;
                this.facts.is_open &= !this.has_inherited_damage();
            }
        }
        Ok(this)
    }

    /// Whether the application may have built on damage that the last start did not look for. Neither its connection
    /// nor its frames vouch for the file then.
    fn has_inherited_damage(&self) -> bool {
        self.state.unchecked && self.facts.structure == Structure::Broken && !self.facts.adopt
    }

    /// Whether the last run saw this intact file replace the stream's database, and ended before it was logged.
    fn is_successor(&self, context: &Context, meta: &Meta) -> Result<bool> {
        let Some(image) = self.image.as_ref().filter(|image| self.state.source == Some(image.identity())) else {
            return Ok(false);
        };
        Ok(self.state.replaces.contains(&meta.checkpoint.checksum) && image.references(context)?.is_some())
    }

    fn take_image(&mut self, context: &Context, meta: &Meta, reads: Reads) -> Result<Option<Image>> {
        let Some(source) = recovery::open_at_start(context)? else { return Ok(None) };
        self.source = Some(source.clone());
        let base = mirror::closed_base(context, meta)?;
        if reads == Reads::UnlessClosed {
            let closed = source.assume_logged(|view| {
                view.page_size == base.page_size && closed::is_untouched(context, &self.state, view, meta.checkpoint)
            });
            if let Some(snapshot) = closed.map_err(|error| context.unreadable(error))? {
                let mut image = Image::equal_to(base, &source, snapshot);
                image.is_unchecked = true;
                return Ok(Some(image));
            }
        }
        let mut scan = PageScan::default();
        let mut stage = Stage::new(context, base);
        // After an orderly end, the two are most likely equal and the mirror's checksums are cached.
        if !self.state.is_source_unchanged(context) {
            stage.scan = Some(&mut scan);
        }
        let image = Image::take(&source, stage)?;
        self.is_mirror_verified = scan.finish(&*context.disk, &context.mirror, meta.checkpoint);
        Ok(image)
    }

    fn compare(&mut self, context: &Context, meta: &Meta, reads: Reads) -> Result<File> {
        let image = match self.take_image(context, meta, reads) {
            Ok(Some(image)) => self.image.insert(image),
            Ok(None) => return Ok(File::Missing),
            Err(error) if error.kind() != Code::NotADatabase => return Err(error),
            Err(error) => {
                let Some(file) = unreadable(context) else { return Err(error) };
                self.error = Some(error);
                return Ok(file);
            }
        };
        self.facts.has_wal = image.snapshot.view.wal.is_some();
        // A sidecar's program may hold no lock between its transactions.
        self.facts.is_open = image.source.is_locked()? || image.source.database.has_writer();
        if image.page_size != meta.binding.page_size {
            self.facts.has_read_history = true;
            return Ok(File::OtherPageSize);
        }
        let had_left_wal =
            !self.state.access.is_some_and(|access| access.is_rollback) && context.has_rollback_journal();
        let difference = self.difference.insert(image.difference()?);
        Ok(if difference.pages.is_empty() {
            File::Equal
        } else if self.state.base_checksum == Some(difference.checksum) {
            File::Behind
        } else if has_older_header(image, had_left_wal)? {
            File::OlderHeader
        } else {
            File::Changed
        })
    }

    fn find_origin(&mut self, context: &Context, meta: &Meta) {
        let Self { state, facts, past, .. } = self;
        let is_other_folder = state.folder != Identity::at(&context.folder);
        // A database of one page has no table.
        let is_blank = self.image.as_ref().is_some_and(|image| image.pages <= 1);
        // Its rows may name files that the start sets aside. A file that is open cannot be replaced.
        let is_outdated = context.setup.as_ref().is_some_and(|setup| setup.is_outdated) && !facts.is_open;
        facts.origin = match state.source {
            _ if state.overwritten || !state.replaces.is_empty() => Origin::Replaced,
            None if past.has_last => Origin::Copied,
            None if is_blank || is_outdated => Origin::Replaced,
            None => Origin::NeverCaptured,
            source if source == Identity::at(&context.source.database) => Origin::Followed,
            Some(_) if is_other_folder => Origin::Copied,
            Some(_) => Origin::Replaced,
        };
        let has_moved = state.base_checksum.is_some_and(|base| base != meta.checkpoint.checksum);
        // Such a mirror does not show how far this file had got.
        let is_other_mirror = state.is_mirror_new() || (is_other_folder && facts.origin == Origin::Followed);
        facts.writer = if meta.stop.is_some() || is_outdated {
            Writer::Another
        } else if !has_moved || past.has_last {
            Writer::ThisFile
        } else if is_other_mirror {
            Writer::Unknown
        } else {
            Writer::Another
        };
        facts.may_be_torn = is_other_folder || state.may_have_lost_power() || facts.writer == Writer::Unknown;
        // Whatever its stream has, such a file is set aside.
        facts.has_read_history |= facts.origin == Origin::Replaced;
    }

    /// Looks the differing pages up in the past.
    fn date_pages(&mut self, meta: &Meta) {
        let has_inherited_damage = self.has_inherited_damage();
        let Self { facts, past, uses, .. } = self;
        let Some((image, difference)) = self.image.as_ref().zip(self.difference.as_ref()) else { return };
        let pages = || difference.pages.iter().copied().zip(difference.hashes.iter().copied());
        // Every page was zero before its first write.
        let is_earlier = |number, hash| past.was_replaced(hash) || (hash == 0 && number <= meta.checkpoint.pages);
        // Frames are chained by checksums, so one that was never logged vouches for all that precede it.
        let is_wal_later = pages().any(|(number, hash)| image.is_in_wal(number) && !is_earlier(number, hash));
        let is_lost_write = |(number, hash)| {
            let is_free = !image.is_resized() && uses.as_ref().is_some_and(|uses| uses.is_free(number));
            is_earlier(number, hash) && !is_free && !(is_wal_later && image.is_in_wal(number))
        };
        let has_nothing_later = pages().all(|(number, hash)| is_earlier(number, hash));
        facts.is_earlier = past.commit_with(difference.checksum).is_some()
            || (facts.origin == Origin::NeverCaptured
                && facts.has_read_history
                && has_nothing_later
                && past.is_complete);
        facts.is_only_in_wal = difference.overwritten.is_empty() && is_wal_later && !has_inherited_damage;
        facts.pages = if pages().any(is_lost_write) {
            Pages::SomeEarlier
        } else if past.is_complete {
            Pages::AllLater
        } else {
            Pages::Unknown
        };
    }

    pub fn check_structure(&mut self, context: &Context, meta: &Meta) -> Result<()> {
        let image = self.image.as_ref().expect("a readable source is checked");
        self.uses = image.structure(context)?;
        self.facts.structure = match self.uses {
            Some(_) => Structure::Intact,
            None if image.is_opaque(context)? => Structure::Opaque,
            None => Structure::Broken,
        };
        self.date_pages(meta);
        Ok(())
    }

    /// Learns from the stream what the private files could not tell.
    pub fn read_history(&mut self, context: &Context, meta: &Meta) {
        self.facts.has_read_history = true;
        let pages = self.difference.as_ref().map_or(&[][..], |difference| &difference.pages);
        let replayed = match replay::replay(context, meta, pages) {
            Ok(replayed) => replayed,
            Err(error) => {
                self.error = Some(error);
                return;
            }
        };
        self.past.add(replayed.entries);
        self.past.is_complete = true;
        if let Some((own, last)) = self.state.lineage.zip(replayed.writer)
            && self.facts.writer == Writer::Unknown
        {
            // A copy of the directory has the same lineage as its original.
            let is_this_file = own == last && self.facts.origin == Origin::Followed;
            self.facts.writer = if is_this_file { Writer::ThisFile } else { Writer::Another };
        }
        self.date_pages(meta);
    }
}

/// What is wrong with a source that is a regular file, but no database.
fn unreadable(context: &Context) -> Option<File> {
    let is_file = context.source.database.symlink_metadata().is_ok_and(|file| file.is_file());
    let file = is_file.then(|| context.disk.open(&context.source.database, OpenMode::Read).ok()).flatten()?;
    let Err(BindError::NotADatabase { .. }) = FileGeometry::of(&*file, &context.source) else { return None };
    let mut header = [0; HEADER_BYTES];
    file.read_at(&mut header, 0).ok()?;
    // A file in another format is not damaged, and may be the newer one.
    let is_readable_format = header.starts_with(b"SQLite format 3\0") && !has_later_format(&header);
    Some(if is_readable_format { File::Truncated } else { File::WithoutHeader })
}

/// A field of the database header in the source and in the mirror. `None` if one of them is encrypted there.
pub(super) fn header_fields(image: &Image, at: usize) -> io::Result<Option<(u32, u32)>> {
    let [mirror, source] = image.first_pages()?;
    let field = |header: &[u8]| u32::from_be_bytes(header.as_chunks().0[at / 4]);
    Ok((!is_encrypted(&source) && !is_encrypted(&mirror)).then(|| (field(&source), field(&mirror))))
}

/// SQLite only raises these two counters.
fn has_older_header(image: &Image, had_left_wal: bool) -> io::Result<bool> {
    // Leaving WAL mode is a change. A copy from `VACUUM INTO` starts counting again.
    let changes_min = u32::from(had_left_wal);
    let is_lower = |at, steps| {
        io::Result::Ok(header_fields(image, at)?.is_some_and(|(source, mirror)| source < mirror.saturating_add(steps)))
    };
    Ok(is_lower(CHANGE_COUNTER, changes_min)? || is_lower(SCHEMA_COOKIE, 0)?)
}
