//! Compares an account with what a relay has of it.
//!
//! Source: the lexicon `com.atproto.sync.getRepoStatus`, and `cmd/relay/handlers.go` of indigo.

use crate::account::Position;
use crate::frame::Kind;
use highwater_repo::Tid;

/// The outcome of `getRepoStatus` at a relay.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Lookup {
    /// The relay passes on the account's commits. It has no revision before the first `#commit` or `#sync`.
    Active(Option<Tid>),
    /// The relay drops the account's commits, and may say why.
    Inactive(Option<String>),
    /// The relay does not know the account.
    NotFound,
    /// The relay gave no usable response, for this reason.
    Failed(String),
}

/// What a lookup shows of an account's unconfirmed events.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Finding {
    /// The relay has the last commit among them, which proves that it has read past its cursor.
    Read,
    /// The relay needs none of them, but may have read none.
    Unneeded,
    /// They include a change that the lookup does not show.
    Unknown,
}

impl Lookup {
    /// Checks an account's unconfirmed `events`, oldest first. `None` if the relay lacks one or the lookup failed.
    /// `revs` are its revisions before and after the lookup.
    #[must_use]
    pub fn finding(&self, position: Option<Position>, revs: [Option<Tid>; 2], events: &[Kind]) -> Option<Finding> {
        let mut unproven = events;
        match self {
            // It has read our latest status, or reports one that we never send. So it drops the commits by choice.
            Self::Inactive(status) if !events.contains(&Kind::Account) || status.as_deref() == Some("throttled") => {}
            // A takedown may be the relay's own, which hides the status that it has read.
            Self::Inactive(Some(status)) if status == "takendown" => return Some(Finding::Unknown),
            _ if Verdict::of(position, revs, self) != Verdict::Current => return None,
            Self::Inactive(None) => return Some(Finding::Unknown),
            // A relay handles each account's events in order.
            Self::Active(_) => unproven = events.rsplit(|kind| *kind == Kind::Commit).next()?,
            _ => {}
        }
        Some(if unproven.contains(&Kind::Identity) {
            Finding::Unknown
        } else if unproven.len() < events.len() {
            Finding::Read
        } else {
            Finding::Unneeded
        })
    }
}

/// How a relay's view of an account differs from this server's.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Verdict {
    /// It has the latest revision, or agrees that the account is not active.
    Current,
    /// It has an earlier revision.
    Behind,
    /// It has a later revision than this server.
    Ahead,
    /// It does not know an active account.
    Missing,
    /// The account is active in only one of the two places, or inactive for different reasons.
    StatusDiffers,
    /// The lookup failed.
    Unknown,
    /// The account's events are withheld until the PLC directory responds, so there is nothing to compare yet.
    Waiting,
}

impl Verdict {
    /// Compares a lookup with the account's status, and with its revisions before and after the lookup. A write during
    /// the lookup therefore makes the relay neither behind nor ahead.
    #[must_use]
    pub fn of(position: Option<Position>, [before, after]: [Option<Tid>; 2], lookup: &Lookup) -> Self {
        // `throttled` is the relay's own status, and hides the one that it has read.
        if let (Some(Position::Inactive(here)), Lookup::Inactive(Some(there))) = (position, lookup)
            && there != "throttled"
            && here.as_str() != there
        {
            return Self::StatusDiffers;
        }
        match (position == Some(Position::Active), lookup) {
            (_, Lookup::Failed(_)) => Self::Unknown,
            (true, Lookup::NotFound) => Self::Missing,
            (true, Lookup::Inactive(_)) | (false, Lookup::Active(_)) => Self::StatusDiffers,
            (true, Lookup::Active(rev)) if *rev < before => Self::Behind,
            (true, Lookup::Active(rev)) if *rev > after => Self::Ahead,
            (true, Lookup::Active(_)) | (false, Lookup::Inactive(_) | Lookup::NotFound) => Self::Current,
        }
    }

    /// Its name in the management API.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Current => "current",
            Self::Behind => "behind",
            Self::Ahead => "ahead",
            Self::Missing => "missing",
            Self::StatusDiffers => "status-differs",
            Self::Unknown => "unknown",
            Self::Waiting => "waiting",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::account::Status;

    /// Regression: a relay's own takedown made its resting cursor look like a stall.
    #[test]
    fn takedown_is_the_relays_own_unless_it_may_have_missed_a_status() {
        let rev = Some(Tid::after(None, 1, 0));
        for (lookup, expected) in [
            (Lookup::Inactive(Some("takendown".into())), [true, false]),
            (Lookup::Inactive(Some("throttled".into())), [true, true]),
            (Lookup::Active(rev), [true, true]),
            (Lookup::Active(None), [false, false]),
            (Lookup::NotFound, [false, false]),
        ] {
            let finding = |kind| lookup.finding(Some(Position::Active), [rev; 2], &[kind]);
            let confirms = |kind| matches!(finding(kind), Some(Finding::Read | Finding::Unneeded));
            assert_eq!([Kind::Commit, Kind::Account].map(confirms), expected, "{lookup:?}");
        }
    }

    /// Regression: an unread handle change counted as read, because the revision and status were current.
    #[test]
    fn only_a_later_commit_confirms_an_identity() {
        let rev = Some(Tid::after(None, 1, 0));
        for (events, expected) in [
            ([Kind::Commit, Kind::Identity], Finding::Unknown),
            ([Kind::Identity, Kind::Sync], Finding::Unknown),
            ([Kind::Identity, Kind::Commit], Finding::Read),
            ([Kind::Account, Kind::Sync], Finding::Unneeded),
        ] {
            assert_eq!(Lookup::Active(rev).finding(Some(Position::Active), [rev; 2], &events), Some(expected));
        }
    }

    #[test]
    fn verdict_compares_the_status_and_then_the_revision() {
        let rev = |micros| Some(Tid::after(None, micros, 0));
        let (active, deactivated) = (Some(Position::Active), Some(Position::Inactive(Status::Deactivated)));
        for (position, lookup, verdict) in [
            (active, Lookup::Active(None), Verdict::Behind),
            (active, Lookup::Active(rev(1)), Verdict::Behind),
            (active, Lookup::Active(rev(2)), Verdict::Current),
            (active, Lookup::Active(rev(3)), Verdict::Current),
            (active, Lookup::Active(rev(4)), Verdict::Ahead),
            (active, Lookup::Inactive(Some("throttled".into())), Verdict::StatusDiffers),
            (active, Lookup::NotFound, Verdict::Missing),
            (deactivated, Lookup::Active(rev(2)), Verdict::StatusDiffers),
            (deactivated, Lookup::Inactive(None), Verdict::Current),
            (deactivated, Lookup::Inactive(Some("throttled".into())), Verdict::Current),
            (deactivated, Lookup::Inactive(Some("deactivated".into())), Verdict::Current),
            (
                Some(Position::Inactive(Status::Deleted)),
                Lookup::Inactive(Some("deactivated".into())),
                Verdict::StatusDiffers,
            ),
            (None, Lookup::NotFound, Verdict::Current),
            (None, Lookup::Failed("status 500".into()), Verdict::Unknown),
        ] {
            assert_eq!(Verdict::of(position, [rev(2), rev(3)], &lookup), verdict, "{position:?} {lookup:?}");
        }
    }
}
