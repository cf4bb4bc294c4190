//! The ownership records of a backup. The one with the highest number names the owner.
//!
//! A record is never rewritten, because some providers have no conditional writes and others forbid a second write. It is
//! a marker beside the manifests, so the listing that a restore needs anyway shows it.

use super::writer::{Line, NUMBER_MAX, Writer, history_name};
use crate::api::offsite::History;
use highwater_base::Millis;

/// Why a record was written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Reason {
    /// The writer backs up beside the owner. This is the only record that does not make it the owner, and it voids the
    /// writer's earlier ones.
    Second,
    /// The backup was new, or no record named the server whose points a restore took.
    First,
    /// The writer is the first server after a restore.
    Restore,
    /// The writer runs somewhere else than its predecessor, and has all of that one's writes or was the owner before it.
    /// Or it is another data directory or an older disk on that one's host, or has the path at which that one stopped.
    Move,
    /// The operator ran `backup take-over`.
    Takeover,
}

impl Reason {
    const ALL: [Self; 5] = [Self::Second, Self::First, Self::Restore, Self::Move, Self::Takeover];

    fn name(self) -> &'static str {
        match self {
            Self::Second => "second",
            Self::First => "first",
            Self::Restore => "restore",
            Self::Move => "move",
            Self::Takeover => "takeover",
        }
    }
}

/// Records are ordered by their numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Record {
    /// One more than the highest in the bucket. Two servers that record at the same moment get the same.
    pub number: u64,
    pub reason: Reason,
    pub writer: Writer,
    /// By its writer's clock, so it is compared only with that writer's runs.
    pub at: Millis,
    /// The hash of a single server's host name and data directory. A cluster's addresses change, and are stored apart.
    pub host: Option<u64>,
    /// The number of the first takeover after it. That is not stored, but found in the listing.
    pub next_takeover: Option<u64>,
    /// Whether the writer is a cluster: it has no `host`, or a marker in the listing says that it has grown into one.
    pub is_cluster: bool,
}

impl Record {
    /// The record which says that a manual point is a second writer's.
    pub fn of_manual_copy(number: u64, writer: Writer, at: Millis) -> Self {
        Self { number, reason: Reason::Second, writer, at, host: None, next_takeover: None, is_cluster: true }
    }

    pub fn name(&self) -> String {
        let Self { number, reason, writer: Writer { history, line }, at, host, .. } = *self;
        let host = host.unwrap_or(0);
        format!("owner-{number}-{}-{:05x}-{}-{}-{host:016x}", history_name(history), line.0, at.0, reason.name())
    }

    pub fn parse(name: &str) -> Option<Self> {
        let fields = Vec::from_iter(name.strip_prefix("owner-")?.split('-'));
        let [number, restores, nonce, line, at_ms, reason, host] = fields[..] else { return None };
        let decimal = |text: &str| text.parse().ok().filter(|number: &u64| *number <= NUMBER_MAX);
        let history = History { restores: decimal(restores)?, nonce: u64::from_str_radix(nonce, 16).ok()? };
        let host = Some(u64::from_str_radix(host, 16).ok()?).filter(|host| *host != 0);
        let record = Self {
            number: decimal(number)?,
            reason: Reason::ALL.into_iter().find(|known| known.name() == reason)?,
            writer: Writer { history, line: Line(u32::from_str_radix(line, 16).ok()?) },
            at: Millis(decimal(at_ms)?),
            host,
            next_takeover: None,
            is_cluster: host.is_none(),
        };
        (record.name() == name).then_some(record)
    }

    /// Whether it names a second writer, and no takeover has followed it.
    pub fn is_unsettled_second(&self) -> bool {
        self.reason == Reason::Second && self.next_takeover.is_none()
    }

    /// Whether the operator has chosen this record's writer, or an owner before it, over that of `other`.
    pub fn overrules(&self, other: &Self) -> bool {
        other.next_takeover.is_some_and(|takeover| takeover <= self.number)
    }
}
