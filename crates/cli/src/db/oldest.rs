//! Names the oldest time that can be restored, if a command has failed for an earlier one.

use super::{files, holder, list, selection, times};
use crate::exit::{self, Status};
use anyhow::Result;
use highwater_base::Millis;
use highwater_client::Nodes;
use highwater_protect::files::Stored;

/// The members of a first start begin one after the other, and a restore in between would give only some.
const FIRST_START_MS: u64 = 60_000;
/// Limits the history that is read to find the next state of the files.
const NEXT_STATE_MS_MAX: u64 = 3_600_000;

pub(super) fn explain(error: anyhow::Error, url: &str, at: Option<Millis>, nodes: Option<&Nodes>) -> anyhow::Error {
    if at.is_none() || exit::is(&error, Status::Later) || exit::is_closed_output(&error) {
        return error;
    }
    let Some(oldest) = find(url, nodes).unwrap_or_default().filter(|oldest| Some(oldest.first) > at) else {
        return error;
    };
    let [first, whole] = [oldest.first, oldest.whole].map(|time| times::show(Some(time)).unwrap_or_default());
    let later = if first == whole {
        String::new()
    } else {
        format!(
            ". That lacks databases or files that the first start stored a moment later. To get those too, use {whole}"
        )
    };
    exit::with_advice(&error, &format!("The oldest time that can be restored is {first}{later}"))
}

struct Oldest {
    first: Millis,
    /// By this time, every member of the first start had begun.
    whole: Millis,
}

fn find(url: &str, nodes: Option<&Nodes>) -> Result<Option<Oldest>> {
    let holder = holder::of(url, nodes);
    let mut below = list::below_once(url, nodes.cloned())?;
    if below.is_database {
        below.databases = Vec::from_iter(holder.database()?.map(|database| (String::new(), database)));
    } else if below.is_directory() {
        holder.describe(&mut below.databases);
    } else {
        return selection::split(url, nodes).map_or(Ok(None), |(directory, _)| find(directory, nodes));
    }
    // A directory begins with its first start, until retention has removed the beginning of any.
    let (mut began, mut retained) = (Vec::new(), Vec::new());
    for oldest in below.databases.iter().filter_map(|(_, database)| database.contents.as_ref()?.oldest.as_ref()) {
        let times = if oldest.commit > 1 { &mut retained } else { &mut began };
        times.extend(oldest.time_ms);
    }
    let stored = below.has_files().then(|| files::salvage(url, nodes)).transpose()?;
    if let Some(stored) = &stored {
        began.extend(stored.history(0, 0)?.0);
        retained.extend(stored.retained_from_ms()?);
    }
    let reaching =
        |time_ms| stored.as_ref().map_or(Ok(time_ms), |stored| time_that_reaches(stored, time_ms)).map(Millis);
    if let Some(time_ms) = retained.into_iter().max() {
        let time = reaching(time_ms)?;
        return Ok(Some(Oldest { first: time, whole: time }));
    }
    let first_ms = began.iter().copied().min().unwrap_or(0);
    let first_start_ms = began.into_iter().filter(|time_ms| time_ms - first_ms <= FIRST_START_MS).max();
    first_start_ms.map(|whole_ms| Ok(Oldest { first: Millis(first_ms), whole: reaching(whole_ms)? })).transpose()
}

/// The first time whose restore has the commits of `time_ms`. One between two states of the files takes the databases
/// back to the first of them.
fn time_that_reaches(stored: &Stored, time_ms: u64) -> Result<u64> {
    if stored.at(time_ms)?.is_none_or(|(_, used_ms)| used_ms >= time_ms) {
        return Ok(time_ms);
    }
    let (_, revisions) = stored.history(usize::MAX, time_ms + NEXT_STATE_MS_MAX)?;
    // A state that changes only folders is no revision.
    let mut later = revisions.iter().map(|revision| revision.time_ms).chain([stored.contents().time_ms]);
    Ok(later.find(|next_ms| *next_ms > time_ms).unwrap_or(time_ms))
}
