//! Makes the source and a usable mirror equal, as the decision says.

use super::decision::{Decision, File, Origin, Pages, Reason, Refusal, Stream, Structure, decide};
use super::examine::{Examination, Reads, header_fields};
use super::install::{self, Replacement};
use crate::formats::first_page::may_keep_old_schema;
use crate::formats::meta::Meta;
use crate::formats::reserved::protects_header;
use crate::frontend::capture::advice;
use crate::frontend::capture::context::{CaptureError, Context, Result};
use crate::frontend::capture::mirror::image::{Difference, Image};
use crate::frontend::capture::mirror::state::{State, modified_ns};
use crate::frontend::capture::mirror::{self, Mirror};
use crate::frontend::capture::recovery;
use crate::remote::repair::{SCHEMA_COOKIE, raise_schema_cookie};
use crate::sys::words::counted;
use highwater_client::code::{Class, Code, Coded as _};

pub(in crate::frontend::capture) enum Plan {
    /// Log the difference, if there is one.
    Continue(Box<Image>, Difference),
    /// Copy the mirror to the source.
    Replace(Replacement),
}

impl Plan {
    pub fn gives_way(&self) -> bool {
        matches!(self, Self::Replace(Replacement { keep: Some(Reason::Fenced), .. }))
    }

    pub fn has_changes(&self) -> bool {
        matches!(self, Self::Continue(_, difference) if !difference.pages.is_empty())
    }
}

/// Plans for a command that has not looked at the stream.
pub(in crate::frontend::capture) fn plan_offline(context: &Context, meta: &Meta) -> Result<Plan> {
    plan(context, meta, Stream::Database, Reads::Everything)
}

/// The mirror's file holds all its commits.
pub(super) fn plan(context: &Context, meta: &Meta, stream: Stream, reads: Reads) -> Result<Plan> {
    let mut found = Examination::new(context, meta, stream, reads)?;
    warn_of_hot_journal(context, &found);
    // Two equal files vouch for each other. Otherwise damage to the mirror would pass for a change of the source, or be
    // copied over it.
    if found.facts.file != File::Equal && reads != Reads::OnlyToCompare && !found.is_mirror_verified {
        mirror::verify(context, meta)?;
    }
    loop {
        match decide(&found.facts) {
            Decision::CheckStructure => found.check_structure(context, meta)?,
            Decision::ReadHistory => found.read_history(context, meta),
            Decision::SetWalAside => {
                let image = found.image.as_ref().expect("a source with a -wal is readable");
                if recovery::is_in_use(context, &image.source)? || !image.source.is_current() {
                    return Err(install::in_use(context, meta));
                }
                recovery::set_wal_aside(context)?;
                drop(found);
                return plan(context, meta, stream, Reads::OnlyToCompare);
            }
            Decision::Adopt => {
                let has_changed = raise_cookie(context, found.image.as_ref().expect("an adopted file is readable"))?;
                if !has_changed {
                    return Ok(keep(found));
                }
                drop(found);
                return plan(context, meta, stream, Reads::OnlyToCompare);
            }
            Decision::Keep => {
                warn_of_earlier_pages(context, &found);
                return Ok(keep(found));
            }
            Decision::Restore => return replace(context, meta, &found, None),
            Decision::SetAside(reason) => return replace(context, meta, &found, Some(reason)),
            Decision::Refuse(refusal) => return Err(refuse(context, meta, found, refusal)),
            other => unreachable!("{other:?} is decided only without a usable mirror"),
        }
    }
}

fn keep(found: Examination) -> Plan {
    let (image, difference) = found.image.zip(found.difference).expect("a kept file was compared");
    Plan::Continue(Box::new(image), difference)
}

/// SQLite applies a journal to whatever file has its name, and nothing shows which file it was written for.
fn warn_of_hot_journal(context: &Context, found: &Examination) {
    let has_hot_journal = found.image.as_ref().is_some_and(|image| image.snapshot.view.has_hot_journal());
    if context.options.adopt && has_hot_journal && !found.facts.is_open {
        context.notice(
            "warning: its -journal has an interrupted transaction, and is applied to it. If you have copied this file over \
             a database that had crashed, the result is a mix of both. Then copy the file again, delete any -journal \
             beside it, and repeat this command",
        );
    }
}

/// Without a power loss or a copy, the application has more likely changed a value back than lost a write.
fn warn_of_earlier_pages(context: &Context, found: &Examination) {
    if found.facts.pages == Pages::SomeEarlier && found.facts.structure == Structure::Intact {
        context.notice(
            "warning: some of its pages are as they were before replicated commits. If it is an old copy that was \
             changed since, it lacks those commits",
        );
    }
}

fn replace(context: &Context, meta: &Meta, found: &Examination, keep: Option<Reason>) -> Result<Plan> {
    let holds_nothing_else = matches!(found.facts.file, File::Missing | File::Behind);
    assert!(keep.is_some() || holds_nothing_else, "a file is dropped only if the stream has it: {:?}", found.facts);
    // A file whose first transaction was interrupted is empty only once that is rolled back.
    let is_unfinished = found.facts.file == File::Missing && !context.is_source_empty();
    let source = found.source.as_ref().filter(|_| found.image.is_some() || is_unfinished);
    let is_closed = source.map_or(Ok(true), |source| recovery::recover(context, source))?;
    if !is_closed {
        return Err(install::in_use(context, meta));
    }
    // An operator or the application may have restored a backup of the whole directory on purpose.
    let commit = found.difference.as_ref().and_then(|difference| found.past.commit_with(difference.checksum));
    if let Some(commit @ 1..) = commit
        && keep.is_none()
        && found.facts.origin == Origin::Copied
    {
        let rollback = advice::rollback(&meta.binding.url, commit);
        context.notice(format!(
            "it is a copy of commit {commit}, and is replaced with the stream's newer database. To return to that \
             commit, run {rollback}"
        ));
    }
    if found.facts.file == File::Missing {
        return Ok(Plan::Replace(Replacement::of_nothing()));
    }
    Ok(Plan::Replace(Replacement { keep, modified_ns: modified_ns(context), is_checkpointed: found.image.is_some() }))
}

fn refuse(context: &Context, meta: &Meta, found: Examination, refusal: Refusal) -> CaptureError {
    let url = &meta.binding.url;
    let choices = advice::both_choices(context, url);
    match refusal {
        Refusal::NotADatabase => {
            let why = found.error.map(|error| format!(" ({error})")).unwrap_or_default();
            let text =
                format!("cannot be read{why}. To restore the database from {url}, move the file away and start again");
            context.error(Code::NotADatabase, text)
        }
        Refusal::PageSize => {
            context.error(Code::PageSize, "has another page size than its stream; capture it to a new URL")
        }
        Refusal::NotEmpty => context.error(
            Code::NotEmpty,
            format!("differs from the database at {url}. {choices}. To keep both, choose another URL"),
        ),
        Refusal::Undecided => {
            let is_unread = found.error.as_ref().is_some_and(|error| error.class() == Class::Outage);
            let why = found.error.map(|error| format!(" (its history is unreadable: {error})")).unwrap_or_default();
            let retry = if is_unread { " A start that reaches the stream may be able to tell." } else { "" };
            let text =
                format!("has changed, and nothing shows that it has every commit of {url}{why}.{retry} {choices}");
            context.error(if is_unread { Code::Unreachable } else { Code::Undecided }, text)
        }
        other => unreachable!("{other:?} is refused only without a usable mirror"),
    }
}

/// Makes connections on replicas read the schema of an adopted file. Returns whether it changed and closed the source.
fn raise_cookie(context: &Context, image: &Image) -> Result<bool> {
    // A file that the program itself has put there, or that may only be stored, keeps its bytes.
    let may_be_stored = context.leaves_alone() || (context.root().is_some() && context.has_rollback_journal());
    if may_be_stored || !context.options.adopt {
        return Ok(false);
    }
    let Some((cookie, earlier)) = header_fields(image, SCHEMA_COOKIE)? else { return Ok(false) };
    if cookie > earlier || earlier == u32::MAX || protects_header(&*image.source.database)? {
        return Ok(false);
    }
    let is_raised = recovery::recover_and_edit(context, &image.source, |file| raise_schema_cookie(file, earlier))?;
    if is_raised {
        Ok(true)
    } else {
        Err(context.error(Code::InUse, "cannot be adopted while another program has it open"))
    }
}

/// Recovers a closed source if the program's first connection might not: it would drop blank frames, and cannot roll a
/// journal back if it is read-only. Returns whether it did.
fn recover_for_program(context: &Context, image: &Image) -> bool {
    let view = &image.snapshot.view;
    let has_blank_frame = view.wal.as_ref().is_some_and(|(_, commits)| commits.first_blank.is_some());
    let may_roll_back = context.setup.as_ref().is_some_and(|setup| setup.starts_program && !setup.leaves_alone);
    let needs_recovery = has_blank_frame || (view.has_hot_journal() && may_roll_back);
    // After a failure, the file is the program's to recover.
    needs_recovery && recovery::recover(context, &image.source).unwrap_or(false)
}

/// Carries out the plan, and returns the source as of the mirror's last commit.
pub(in crate::frontend::capture) fn apply(context: &Context, mirror: &Mirror, plan: Plan) -> Result<Image> {
    let (image, difference) = prepare_source(context, mirror, plan)?;
    let earlier = State::load(context)?;
    earlier.handling.report_switch(context);
    let (before, acknowledged) = (mirror.engine.last_lsn(), mirror.engine.progress().acknowledged_lsn);
    let is_successor = earlier.source == Some(image.identity()) && !earlier.replaces.is_empty();
    // First, or a crash would make this commit look like another machine's.
    let mut state = State::following(context, Some(image.identity()));
    state.unchecked = image.is_unchecked;
    state.imported = earlier.imported && acknowledged == 0;
    state.claim = mirror.own_claim();
    state.replacement = earlier.replacement.filter(|commit| *commit > acknowledged);
    // Until the file is logged, only this tells the next start that the program has put it there.
    if is_successor {
        state.replaces = earlier.replaces;
        state.replaces.push(difference.checksum);
        state.replacement = (!difference.pages.is_empty()).then_some(before + 1).or(state.replacement);
    }
    state.save(context)?;
    let changed_pages = difference.pages.len();
    let [old_first_page, new_first_page] = image.first_pages()?;
    let logged = if is_successor || may_keep_old_schema(&old_first_page, &new_first_page) {
        mirror.log_whole(&image, difference)
    } else {
        mirror.log_difference(&image, &difference)
    };
    logged.map_err(|failed| mirror.error(failed))?;
    if changed_pages > 0 {
        context.notice(format!(
            "{} changed while it was not captured, which is now commit {}; {} undoes that",
            counted(changed_pages, "page"),
            before + 1,
            advice::rollback(&mirror.engine.binding().url, before)
        ));
    }
    mirror.engine.sync_log()?;
    mirror.sync_history()?;
    if is_successor {
        State::update(context, |state| state.replaces.clear())?;
    }
    Ok(image)
}

/// Recovers or replaces the source, and returns how it then differs from the mirror.
fn prepare_source(context: &Context, mirror: &Mirror, plan: Plan) -> Result<(Image, Difference)> {
    let deleted = || context.error(Code::FileReplaced, "was deleted during the start");
    let image = match plan {
        Plan::Continue(image, _) if recover_for_program(context, &image) => {
            drop(image);
            mirror.compare(&context.open_source()?.ok_or_else(deleted)?)?.ok_or_else(deleted)?
        }
        Plan::Continue(image, difference) => return Ok((*image, difference)),
        Plan::Replace(replacement) => {
            let meta = mirror.engine.meta().clone();
            let copy = install::replace_source(context, &meta, &replacement)?;
            // A sidecar's application may have opened it already.
            let source = context.open_source()?.ok_or_else(deleted)?;
            let base = mirror.base();
            let untouched = source.assume_logged(|view| {
                copy.is_some_and(|copy| copy.is_all_of(context, view))
                    && base.count_pages(view) == Some(base.at.pages)
                    && meta.checkpoint == base.at
            });
            match untouched.map_err(|error| context.unreadable(error))? {
                Some(snapshot) => Image::equal_to(base, &source, snapshot),
                None => mirror.compare(&source)?.ok_or_else(deleted)?,
            }
        }
    };
    let difference = image.difference()?;
    Ok((image, difference))
}
