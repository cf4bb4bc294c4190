//! The problems of the off-site backup.

use super::kind;
use super::list::List;
use crate::api::OffsiteStatus;
use std::time::Duration;

/// How long a round may take before the backup counts as behind.
const ROUND_MS_MAX: u64 = 60_000;
const SCOPE: &str = "offsite";

/// Marking a staging copy would make it the owner of production's backup, so other advice comes first.
pub(crate) const LOOKS_RESTORED_MESSAGE: &str = "the data directory looks restored. If this is a staging copy, first remove \
    `offsite` from its settings, because marking it makes it the owner of the off-site backup. See \
    `highwater mark-restored --help`";

pub(super) fn add_problems(status: &OffsiteStatus, list: &mut List) {
    if status.error.is_some() || status.lag_ms > status.interval_ms + ROUND_MS_MAX {
        let lag = humantime::format_duration(Duration::from_secs(status.lag_ms / 1_000));
        let cause = status.error.as_deref().unwrap_or("the upload is still running");
        // Until the bucket has responded, nothing is known of the writes before this node's start.
        let at_least = if status.last_point_ms.is_none() { "at least " } else { "" };
        list.add(&kind::OFFSITE_BEHIND, SCOPE, format!("the off-site backup is {at_least}{lag} behind: {cause}"));
    }
    if status.is_left_out {
        let message = format!(
            "this server backs up to {}, but a restore returns its data only with `--point`, because another server or disk \
             has written there. If this is the real server, such as after a rollback, stop any other and run \
             `highwater backup take-over` here. If it is a copy, give it another prefix, and run that on the real one",
            status.url
        );
        list.add(&kind::OFFSITE_SHARED, SCOPE, message);
    } else if status.shared {
        let message = format!(
            "another server also backs up to {}, and a restore may not return this one's data; stop one of them, or give it \
             another prefix. Then run `highwater backup take-over` on the one that stays",
            status.url
        );
        list.add(&kind::OFFSITE_SHARED, SCOPE, message);
    }
    if let Some(error) = &status.cleanup_error {
        list.add(&kind::OFFSITE_CLEANUP_FAILING, SCOPE, format!("old off-site backups cannot be deleted: {error}"));
    }
}
