//! Decides at a start whether the source continues the mirror, or must be replaced by it.

use super::context::{Context, Result};
use super::image::{Difference, Image};
use super::install::{self, Reason, Replacement};
use super::mirror::Mirror;
use super::os::Identity;
use super::source::Source;
use super::state::{History, State, modified_ns};
use crate::formats::meta::Meta;
use crate::remote::repair::{SCHEMA_COOKIE, raise_schema_cookie};
use highwater_disk::OpenMode;
use std::io;
use std::sync::Arc;

const CHANGE_COUNTER: usize = 24;

pub(super) enum Plan {
    /// Log the difference, if there is one.
    Continue(Image, Difference),
    /// Copy the mirror to the source.
    Replace(Replacement),
}

/// Compares the source with the mirror, whose file holds all its commits.
pub(super) fn plan(context: &Context, meta: &Meta) -> Result<Plan> {
    let state = State::load(context)?;
    let Some(source) = Source::open(context, context.options.timeout)?.map(Arc::new) else {
        return Ok(Plan::Replace(Replacement { keep: None, modified_ns: None }));
    };
    let image = Image::take(&source)?;
    let reason = if source.page_size == meta.binding.page_size {
        let mirror = context.disk.open(&context.mirror.database, OpenMode::Read)?;
        let difference = image.compare(context, &*mirror, meta.checkpoint)?;
        if difference.pages.is_empty() {
            return Ok(Plan::Continue(image, difference));
        }
        match objection(context, &state, meta, &image, &difference)? {
            // The source is only behind.
            _ if state.base_checksum == Some(difference.checksum) => None,
            Some(reason) if !context.options.adopt || meta.stop.is_some() => Some(reason),
            Some(_) if raise_cookie(context, &image)? => return plan(context, meta),
            _ => return Ok(Plan::Continue(image, difference)),
        }
    } else if context.options.adopt {
        return Err(context.error("page_size", "has another page size than its stream; capture it to a new URL"));
    } else {
        Some(Reason::Replaced)
    };
    let is_closed = image.close(context)?;
    // A database of one page has no table.
    if state.source.is_none() && reason.is_some() && image.pages > 1 {
        let text = format!(
            "differs from the database at {}. To restore that one, move the file away. To replace it with the file, \
             add --adopt. Otherwise choose another URL",
            meta.binding.url
        );
        return Err(context.error("not_empty", text));
    }
    if !is_closed {
        return Err(install::in_use(context));
    }
    Ok(Plan::Replace(Replacement { keep: reason, modified_ns: modified_ns(context) }))
}

/// Why a source that differs from the mirror is not taken as its next commit.
fn objection(
    context: &Context,
    state: &State,
    meta: &Meta,
    image: &Image,
    difference: &Difference,
) -> io::Result<Option<Reason>> {
    if meta.stop.is_some() || state.base_checksum.is_some_and(|base| base != meta.checkpoint.checksum) {
        return Ok(Some(Reason::Fenced));
    }
    let was_copied = state.folder.is_some() && state.folder != Identity::at(&context.folder);
    if state.overwritten || (!was_copied && state.source != Some(image.source.identities[0])) {
        return Ok(Some(Reason::Replaced));
    }
    if has_older_header(context, image)? {
        return Ok(Some(Reason::Stale));
    }
    // A healthy file can fail the other checks, as by clearing a flag that it had set. One that is open cannot be
    // restored, and would stay unprotected.
    if image.source.has_connections()? {
        return Ok(None);
    }
    if History::open(context)?.contains(difference.checksum)? {
        return Ok(Some(Reason::Stale));
    }
    let may_be_torn = was_copied || state.may_have_lost_power();
    Ok((may_be_torn && !difference.is_only_in_wal).then_some(Reason::Unverified))
}

/// A field of the database header in the source and in the mirror.
fn header_fields(context: &Context, image: &Image, at: usize) -> io::Result<(u32, u32)> {
    let mut source = vec![0; image.source.page_size as usize];
    image.read(1, &mut source)?;
    let mut mirror = [0; 4];
    context.disk.open(&context.mirror.database, OpenMode::Read)?.read_exact_at(&mut mirror, at as u64)?;
    Ok((u32::from_be_bytes(source.as_chunks().0[at / 4]), u32::from_be_bytes(mirror)))
}

/// SQLite only raises these two counters.
fn has_older_header(context: &Context, image: &Image) -> io::Result<bool> {
    let counters = [header_fields(context, image, CHANGE_COUNTER)?, header_fields(context, image, SCHEMA_COOKIE)?];
    Ok(counters.iter().any(|(source, mirror)| source < mirror))
}

/// Makes connections on replicas read the schema of an adopted file. Returns whether it changed and closed the source.
fn raise_cookie(context: &Context, image: &Image) -> Result<bool> {
    let (cookie, earlier) = header_fields(context, image, SCHEMA_COOKIE)?;
    if cookie > earlier || earlier == u32::MAX {
        return Ok(false);
    }
    let source = &image.source;
    if !source.try_exclude()? {
        return Err(context.error("in_use", "cannot be adopted while another program has it open"));
    }
    source.checkpoint(context)?;
    raise_schema_cookie(&*source.database, earlier)?;
    source.close(context)?;
    Ok(true)
}

/// Makes the source and the mirror equal, and returns the source as of the mirror's last commit.
pub(super) fn apply(context: &Context, mirror: &Mirror, plan: Plan) -> Result<Image> {
    let (image, difference) = match plan {
        Plan::Continue(image, difference) => (image, difference),
        Plan::Replace(replacement) => {
            let meta = mirror.engine.meta().clone();
            install::replace_source(context, &meta, &replacement)?;
            let source = Source::open(context, context.options.timeout)?;
            let source = source.ok_or_else(|| context.error("file_replaced", "was deleted while it was restored"))?;
            // A sidecar's application may have opened it already.
            let image = Image::take(&Arc::new(source))?;
            let difference = mirror.compare(context, &image)?;
            (image, difference)
        }
    };
    // First, or a crash would make this commit look like another machine's.
    State::following(context, Some(image.source.identities[0])).save(context)?;
    let before = mirror.engine.last_lsn();
    mirror.log_difference(&image, &difference).map_err(|failed| Mirror::error(context, failed))?;
    if !difference.pages.is_empty() {
        context.notice(format!(
            "{} page(s) changed while it was not captured, and are commit {}; `highwater db rollback {} --commit \
             {before}` undoes that",
            difference.pages.len(),
            before + 1,
            mirror.engine.binding().url
        ));
    }
    mirror.engine.sync_log()?;
    Ok(image)
}
