//! Shows `db status` and the server that the gate lets responses pass before their commits are replicated.

use super::queue::Shared;
use crate::frontend::capture::context::Context;
use crate::frontend::capture::health::Condition;
use crate::sys::guard::lock;
use crate::sys::words::counted;
use highwater_base::{Millis, rfc3339};
use highwater_client::code::Code;
use std::fs;
use std::io::Write as _;

const MARK: &str = "gate-open";

impl Condition {
    /// `cause` is why replication is behind, if that is known.
    #[must_use]
    pub fn of_open_gate(since: Millis, pending_commits: u64, cause: Option<String>) -> Self {
        let since = rfc3339::format(since);
        let cause = cause.map(|cause| format!(" ({cause})")).unwrap_or_default();
        let text = format!(
            "responses have passed since {since}, with {} only on this disk{cause}",
            counted(pending_commits, "commit")
        );
        Self::coded(Code::GateOpen, text)
    }
}

/// When the gate of a running capture opened. A mark without contents, as on a full disk, still counts.
pub(crate) fn read_mark(context: &Context) -> Option<u64> {
    Some(fs::read_to_string(context.folder.join(MARK)).ok()?.parse().unwrap_or(0))
}

pub(crate) fn remove_mark(context: &Context) {
    // Most have none.
    drop(fs::remove_file(context.folder.join(MARK)));
}

/// The server gets only the code of another condition, because its text names local files.
pub(crate) fn report_condition(shared: &Shared, other: Option<&Condition>) {
    let Some(mirror) = shared.mirror.get() else { return };
    let mut text = other.map(|condition| condition.code.clone());
    let open_since = lock(&shared.gate_open_since);
    if let Some(since) = *open_since {
        let progress = mirror.engine.progress();
        text = Some(Condition::of_open_gate(since, progress.last_lsn - progress.acknowledged_lsn, text).message);
    }
    mirror.owner.set_condition(text.as_deref());
}

pub(crate) fn show(context: &Context, shared: &Shared, since: Option<Millis>) {
    let before = std::mem::replace(&mut *lock(&shared.gate_open_since), since);
    if before == since {
        return;
    }
    remove_mark(context);
    if let Some(since) = since {
        // A new file, so that no link leads the write elsewhere. Capture reports a failing disk itself.
        let created = fs::File::create_new(context.folder.join(MARK));
        drop(created.and_then(|mut file| write!(file, "{}", since.0)));
    }
    let other = lock(&shared.queue).condition.clone();
    report_condition(shared, other.as_ref());
}
