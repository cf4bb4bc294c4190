//! Prepares a database before its application runs: gets a usable mirror, claims the stream, and makes the source and
//! the mirror equal.
//!
//! `decision` decides every step. This module and `examine` find its facts, and the other modules carry it out.

pub(super) mod copying;
mod decision;
mod download;
mod examine;
pub(super) mod install;
mod lost_end;
pub(super) mod rebuild;
pub(super) mod reconcile;
mod replay;
pub(super) mod stream;
pub(super) mod undo;

use super::access;
use super::advice;
use super::closed;
use super::context::{CaptureError, Context, Result};
use super::faults::is_damage;
use super::mirror::image::Image;
use super::mirror::state::State;
use super::mirror::{self, Mirror};
use super::recovery;
use super::source::Source;
use crate::formats::meta::Meta;
use crate::local::engine::StopCode;
use crate::local::engine::open::{open_meta, remove_if_exists};
use crate::local::outbox::detect::may_have_outbox;
use crate::remote::handover;
use crate::remote::replicator::StreamError;
use decision::{Decision, Facts, MirrorState, Refusal, Stream, decide};
use examine::Reads;
use highwater_client::StreamUrl;
use highwater_client::code::{Code, Coded as _};
use install::Replacement;
use rebuild::{Arrival, Retired};
use std::sync::{Arc, Once};
use std::thread::Builder;
use std::time::Instant;
use stream::CatchUp;

/// The first claim fences a running owner, and the second follows its last commits.
const CLAIMS_MIN: u32 = 3;

/// What a start did with its database.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Started {
    /// The start wrote the file, up to this commit.
    Restored(u64),
    /// The start kept the file, which has this commit.
    Continued(u64),
    /// The start kept the file, of which the stream has nothing yet.
    Uploading,
    /// There is no database, here or in the stream.
    Empty,
}

pub(crate) enum Prepared {
    /// There is no database yet. The application creates it, because some skip their setup if the file exists.
    Absent,
    Ready(Box<(Mirror, Image)>, Started),
    /// The caller did not allow the claim.
    Declined(Box<Decided>),
}

/// A start that has got as far as its claim.
pub(crate) struct Decided {
    meta: Meta,
    stream: Stream,
    pub(super) plan: reconcile::Plan,
    retired: Option<Retired>,
    is_mirror_new: bool,
}

impl Decided {
    /// Whether the stream has nothing of the mirror.
    pub fn is_unsent(&self) -> bool {
        self.meta.acknowledged_lsn == 0
    }

    pub fn abandon(self, context: &Context) {
        download::discard_copy(context);
        if let Some(retired) = self.retired {
            retired.settle(context, None);
        }
    }
}

/// Claims nothing. [`resume`] goes on from [`Prepared::Declined`].
pub(super) fn prepare(context: &mut Context, url: &str) -> Result<Prepared> {
    let url = StreamUrl::parse(url).map_err(StreamError::from)?;
    replay::clean_up(context);
    if closed::is_mounted_alone(context) {
        context.notice(
            "warning: the file is mounted alone, so its -wal and capture's directory are lost with the container. Mount \
             its directory instead",
        );
    }
    resume(context, url.as_str(), None, &|| false)
}

pub(super) fn resume(
    context: &mut Context,
    url: &str,
    decided: Option<Box<Decided>>,
    may_claim: &dyn Fn() -> bool,
) -> Result<Prepared> {
    let url = StreamUrl::parse(url).map_err(StreamError::from)?;
    let mut start = Start {
        context,
        decided,
        url: url.as_str(),
        may_claim,
        started: Instant::now(),
        claims: 0,
        damage: None,
        has_repaired: false,
        has_first_commit_grown: false,
        retired: None,
        retention: None,
        is_mirror_new: false,
    };
    let result = start.run();
    if !matches!(result, Ok(Prepared::Declined(_))) {
        download::discard_copy(start.context);
    }
    if let Some(retired) = start.retired {
        let checksum = match &result {
            Ok(Prepared::Ready(ready, _)) => Some(ready.0.engine.last_commit().checksum),
            _ => None,
        };
        retired.settle(start.context, checksum);
    }
    result
}

struct Start<'a> {
    context: &'a mut Context,
    decided: Option<Box<Decided>>,
    url: &'a str,
    may_claim: &'a dyn Fn() -> bool,
    started: Instant,
    claims: u32,
    /// What is wrong with the mirror.
    damage: Option<CaptureError>,
    has_repaired: bool,
    /// The stream has got another part of its unfinished first commit while this start was waiting for that.
    has_first_commit_grown: bool,
    retired: Option<Retired>,
    /// The window of the retired mirror, which a new stream inherits.
    retention: Option<super::Retention>,
    /// The mirror was just built, and so has just been verified.
    is_mirror_new: bool,
}

enum Next {
    Again,
    Done(Prepared),
}

/// The facts about the mirror and the stream, and what they were found in.
struct Survey {
    mirror: MirrorState,
    stream: Stream,
    meta: Option<Meta>,
    found: Option<Result<stream::Found>>,
}

impl Start<'_> {
    fn run(&mut self) -> Result<Prepared> {
        let lock_notice = Once::new();
        loop {
            match self.attempt() {
                Ok(Next::Again) => {}
                Ok(Next::Done(prepared)) => return Ok(prepared),
                // Damage to a mirror that this start has built means a failing disk, which rebuilding does not cure.
                Err(error) if is_damage(&error) && self.damage.is_none() && !self.is_mirror_new => {
                    self.damage = Some(error);
                }
                Err(error)
                    if error.kind() == Code::ExclusiveLock && self.started.elapsed() < self.context.options.timeout =>
                {
                    lock_notice
                        .call_once(|| self.context.notice("waiting for another process to release its exclusive lock"));
                }
                Err(error) => return Err(error),
            }
        }
    }

    fn attempt(&mut self) -> Result<Next> {
        if let Some(decided) = self.decided.take() {
            self.retired = decided.retired;
            self.is_mirror_new = decided.is_mirror_new;
            return self.claim(&decided.meta, decided.stream, decided.plan);
        }
        let survey = match self.survey() {
            // Catching up may need the space that the copy takes.
            Err(CaptureError::Stream(StreamError::Files(_))) if download::has_copy(self.context) => {
                download::discard_copy(self.context);
                self.survey()?
            }
            survey => survey?,
        };
        let context = &*self.context;
        if let (MirrorState::Usable, Some(meta)) = (survey.mirror, &survey.meta) {
            return self.take_over(meta, survey.stream);
        }
        match decide(&Facts::basic(context, survey.stream, survey.mirror)) {
            Decision::Create => return Ok(Next::Done(Prepared::Absent)),
            Decision::Refuse(refusal) => return Err(self.refuse(survey, refusal)),
            Decision::Upload => {
                let source = recovery::open_at_start(context)?;
                let upload = |source: Arc<Source>| rebuild::upload(context, self.url, &source, Arrival::BeforeStart);
                let has_commit = source.map_or(Ok(false), upload)?;
                if !has_commit {
                    return Ok(Next::Done(Prepared::Absent));
                }
                self.retention.map_or(Ok(()), |retention| retention.store(context))?;
                self.is_mirror_new = true;
            }
            Decision::Download => self.download(survey.found.and_then(|found| found.ok()?.written))?,
            Decision::Repair => {
                rebuild::repair(context)?;
                self.has_repaired = true;
                self.damage = None;
            }
            Decision::Retire => {
                if self.damage.take().is_some() {
                    context.notice("capture's private copy is damaged, and is rebuilt from the stream");
                }
                self.retention = super::Retention::load(context);
                self.retired = Some(rebuild::retire(context, survey.mirror == MirrorState::Orphaned)?);
            }
            Decision::Restore => {
                let meta = mirror::recover(context)?;
                mirror::verify(context, &meta)?;
                install::replace_source(context, &meta, &Replacement::of_nothing())?;
            }
            other => unreachable!("{other:?} is decided only with a usable mirror"),
        }
        Ok(Next::Again)
    }

    fn survey(&mut self) -> Result<Survey> {
        let context = &*self.context;
        let has_mirror = context.has_mirror()?;
        let meta = has_mirror.then(|| open_meta(&*context.disk, &context.mirror).ok()).flatten().map(|(_, meta)| meta);
        let mut survey = Survey { mirror: MirrorState::Missing, stream: Stream::Database, meta, found: None };
        if survey.meta.as_ref().is_some_and(|meta| meta.binding.url != self.url) {
            survey.mirror = MirrorState::Orphaned;
        } else if self.damage.is_some() {
            let has_twin = if self.has_repaired { false } else { rebuild::copy_twin(context) };
            survey.mirror = if has_twin { MirrorState::Repairable } else { MirrorState::Damaged };
        } else if has_mirror {
            self.catch_up(&mut survey)?;
        } else if context.mirror.database.exists() && context.is_source_empty() && !is_unfinished_mirror(context) {
            // Without `meta` it cannot be used, but it may be the only copy of its last commits.
            survey.mirror = MirrorState::Damaged;
        }
        let context = &*self.context;
        if matches!(survey.mirror, MirrorState::Usable | MirrorState::Repairable) {
            return Ok(survey);
        }
        let found = if has_mirror {
            stream::find(context, self.url, survey.meta.as_ref())
        } else {
            stream::find_to_restore(context, self.url)
        };
        survey.stream = match &found {
            Err(_) => Stream::Unreadable,
            Ok(found) if found.written.is_none() || found.written == context.abandoned => Stream::Empty,
            Ok(_) => Stream::Database,
        };
        if found.as_ref().is_ok_and(|found| found.mismatch.is_some()) {
            survey.mirror = MirrorState::Orphaned;
        }
        Ok(Survey { found: Some(found), ..survey })
    }

    fn catch_up(&mut self, survey: &mut Survey) -> Result<()> {
        let context = &*self.context;
        let before = mirror::recover(context)?;
        // Must precede catching up. An interrupted start's value stays, because the source is still where it was then.
        State::update(context, |state| state.record_base(&before))?;
        let is_replaced =
            before.stop.as_ref().is_some_and(|stop| matches!(stop.code, StopCode::History | StopCode::Recreated));
        let mut caught_up =
            if is_replaced { CatchUp::Replaced } else { stream::catch_up(context, self.url, Some(&before))? };
        // The survey meets a failure again, and reports it.
        if caught_up == CatchUp::Replaced && lost_end::record(context, &before).unwrap_or(false) {
            context.notice(
                "warning: its bucket has lost its last commits or its last claim, which is repaired from this disk",
            );
            caught_up = stream::catch_up(context, self.url, Some(&before))?;
        }
        self.context.has_started_in_outage = caught_up == CatchUp::Unreachable;
        let context = &*self.context;
        if caught_up == CatchUp::Diverged {
            context
                .notice("warning: its stream has gone back to older data, and another machine has written to it since");
            self.retention = super::Retention::load(context);
            self.retired = Some(rebuild::retire(context, true)?);
            survey.meta = None;
            return Ok(());
        }
        survey.mirror = if caught_up == CatchUp::Replaced { MirrorState::Orphaned } else { MirrorState::Usable };
        survey.stream = if caught_up == CatchUp::Unreachable { Stream::Unreadable } else { Stream::Database };
        survey.meta = Some(mirror::recover(context)?);
        Ok(())
    }

    fn download(&mut self, written: Option<crate::local::bind::BoundStream>) -> Result<()> {
        let context = &*self.context;
        remove_if_exists(&*context.disk, &context.mirror.database)?;
        State::update(context, State::forget_mirror)?;
        match stream::catch_up(context, self.url, None) {
            // The machine that created the database was lost before it had sent all of it.
            Err(error @ CaptureError::Stream(StreamError::Empty { .. })) => {
                if stream::find(context, self.url, None)?.written != written {
                    // A lost machine's last request can arrive late. Only a running one adds to it during a second wait.
                    let has_grown_before = std::mem::replace(&mut self.has_first_commit_grown, true);
                    return if has_grown_before { Err(error) } else { Ok(()) };
                }
                if context.root().is_some() && context.is_source_empty() {
                    context.notice(
                        "warning: it is not restored, because its first upload never finished. Any rows that the program \
                         had moved into it are in the history of the database that they came from",
                    );
                }
                self.context.abandoned = written;
            }
            Err(error) => return Err(error),
            Ok(_) => self.is_mirror_new = true,
        }
        Ok(())
    }

    fn take_over(&mut self, meta: &Meta, stream: Stream) -> Result<Next> {
        let context = &*self.context;
        let reads = if self.is_mirror_new { Reads::OnlyToCompare } else { Reads::UnlessClosed };
        // Before the claim, so that a start that is refused fences no other machine.
        let plan = reconcile::plan(context, meta, stream, reads)?;
        if matches!(plan, reconcile::Plan::Replace(_)) {
            download::prepare_copy(context, meta.checkpoint)?;
        }
        self.claim(meta, stream, plan)
    }

    fn claim(&mut self, meta: &Meta, stream: Stream, plan: reconcile::Plan) -> Result<Next> {
        let context = &*self.context;
        if !(self.may_claim)() {
            let retired = self.retired.take();
            let decided = Decided { meta: meta.clone(), stream, plan, retired, is_mirror_new: self.is_mirror_new };
            return Ok(Next::Done(Prepared::Declined(Box::new(decided))));
        }
        let mirror = Mirror::open(context)?;
        // The rows that the file replaces may be in no other stream yet, and the claim would send an earlier start's commit.
        if let Some(guard) = context.replacement_guard().cloned() {
            mirror.send_in_turn(guard, meta.acknowledged_lsn);
        }
        let is_reachable = stream != Stream::Unreadable;
        let is_claimed = std::thread::scope(|scope| {
            if is_reachable && context.setup.as_ref().is_some_and(|setup| setup.has_responded) {
                // Without a thread, the record is read when it is needed.
                drop(Builder::new().spawn_scoped(scope, || access::read_ahead(context, &meta.binding.url)));
                drop(Builder::new().spawn_scoped(scope, || stream::check_first_object(context, meta)));
            }
            stream::claim(context, &mirror, is_reachable)
        });
        if is_claimed {
            if may_have_outbox(&*mirror.engine.database(), meta.binding.page_size).unwrap_or(false) {
                context.notice("outbox: its jobs stay in their table, because only the extension sends them");
            }
            let restores = matches!(plan, reconcile::Plan::Replace(_));
            let image = reconcile::apply(context, &mirror, plan)?;
            let started = if meta.acknowledged_lsn == 0 {
                Started::Uploading
            } else if restores {
                Started::Restored(mirror.engine.last_lsn())
            } else {
                Started::Continued(mirror.engine.last_lsn())
            };
            return Ok(Next::Done(Prepared::Ready(Box::new((mirror, image)), started)));
        }
        if !handover::needs_restart(&*context.disk, &context.mirror.database) {
            mirror.require_running()?;
        }
        self.claims += 1;
        if self.claims >= CLAIMS_MIN && self.started.elapsed() >= context.options.timeout {
            return Err(
                context.error(Code::Busy, "cannot take its stream over from another machine; stop that one first")
            );
        }
        std::thread::sleep(stream::RACE_PAUSE);
        Ok(Next::Again)
    }

    fn refuse(&self, survey: Survey, refusal: Refusal) -> CaptureError {
        let context = &*self.context;
        let choices = |cause| match survey.stream {
            Stream::Empty => advice::for_empty_stream(context, self.url),
            Stream::Database | Stream::Unreadable => advice::after_stop(context, self.url, cause),
        };
        match (refusal, survey.meta, survey.found) {
            (Refusal::Orphaned, Some(meta), found) if meta.binding.url != self.url => {
                // `db set-url` refuses any other stream, such as the copy that a move makes.
                let is_other_stream = found.is_some_and(|found| found.is_ok_and(|found| found.mismatch.is_some()));
                let set_url = advice::on_file(context, "set-url", &[self.url]);
                let new_address = if is_other_stream {
                    String::new()
                } else {
                    format!(" If only its address has changed, run {set_url}.")
                };
                let text = format!(
                    "is captured to {}. If that URL is the right one, start with it.{new_address} {}",
                    meta.binding.url,
                    choices(StopCode::Recreated)
                );
                context.error(Code::BoundElsewhere, text)
            }
            (Refusal::Orphaned, meta, found) => {
                let cause = found.and_then(|found| found.ok()?.mismatch).unwrap_or(StopCode::Recreated);
                let what = advice::describe_stop(cause).unwrap_or_default();
                let code = meta.and_then(|meta| meta.stop).map_or(StopCode::Recreated, |stop| stop.code);
                let text = format!("cannot be captured: {what}. {}", choices(cause));
                context.error(code.kind(), text)
            }
            (Refusal::NoServer, _, Some(Err(error))) => {
                if survey.mirror == MirrorState::Damaged {
                    context.notice("capture's private copy is damaged, and rebuilding it needs the server or bucket");
                }
                error
            }
            (Refusal::OnlyCopyDamaged, ..) => {
                let text = format!(
                    "is missing, its stream is empty, and capture's private copy is damaged. Check the URL. To start \
                     with a new database, move {} away",
                    context.folder.display()
                );
                context.error(Code::DatabaseMissing, text)
            }
            (other, ..) => unreachable!("{other:?} does not fit the survey"),
        }
    }
}

/// Whether a member of a directory has left before its mirror was bound, as in an outage. That has had no commit.
fn is_unfinished_mirror(context: &Context) -> bool {
    let was_never_bound = || State::load(context).is_ok_and(|state| state.source.is_some() && state.lineage.is_none());
    context.root().is_some() && !context.mirror.folder.exists() && was_never_bound()
}
