//! The problems of a relay, with their causes and remedies.

use thiserror::Error;

const NO_SUBSCRIBER: &str = "The firehose has no subscriber. Check that WebSocket connections reach this PDS at its \
                             public URL, and run `highwater pds announce --force`";

/// Why a relay misses this server's events. The text follows the relay's name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum Fault {
    /// Its cursor was above every number that this server had issued, so it skips the events up to that cursor.
    #[error("was found ahead of this PDS, and misses every event up to {0}")]
    Ahead(u64),
    /// It reports this host as banned.
    #[error("has banned this PDS")]
    Banned,
    /// Its cursor is behind and has not moved for a minute, or is minutes behind.
    #[error("has left events unread for over a minute")]
    Unread,
}

impl Fault {
    /// The likely cause and the remedy. `data` is the data directory as a word of a shell command, and `events` the
    /// count of the last hour.
    #[must_use]
    pub fn advice(self, data: &str, subscribed: bool, events: u64, account_limit: u64) -> String {
        let limit = crate::relay::events_per_hour(account_limit);
        match self {
            Self::Ahead(cursor) => format!(
                "Stop the server, run `highwater pds mark-restored --data {data} --min-seq {cursor}`, start it, and \
                 run `highwater pds announce`. For a cluster, see docs/operations/problems.md"
            ),
            Self::Banned => "Ask its operator to lift the ban, and run `highwater pds announce --force`".to_owned(),
            // A relay at its limit may have been disconnected as a slow reader, so either cause may apply.
            Self::Unread if events >= limit && !subscribed => format!(
                "{NO_SUBSCRIBER}. This PDS has also sent about {events} events in an hour, and a relay's hourly limit \
                 is about {limit}"
            ),
            Self::Unread if events >= limit => format!(
                "This PDS has sent about {events} events in an hour, and a relay's hourly limit is about {limit}. \
                 It continues as the hour passes. Find the busiest account with `highwater pds status`, or ask the \
                 relay's operator for a higher limit"
            ),
            Self::Unread if !subscribed => NO_SUBSCRIBER.to_owned(),
            Self::Unread => "It may be new, disconnected, or slowed by a limit that earlier hours have used up. Run \
                 `highwater pds announce --force`, and see which accounts are affected with `highwater pds check-relay`"
                .to_owned(),
        }
    }
}
