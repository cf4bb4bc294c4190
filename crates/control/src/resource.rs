//! The shared resources that are counted for each account.

use serde::{Deserialize, Serialize};
use std::ops::{Index, IndexMut};

macro_rules! resources {
    ($($(#[$doc:meta])* $variant:ident $name:literal $noun:literal $default:literal;)+) => {
        /// A resource with a limit per account. The order is part of the stored format.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Resource {
            $($(#[$doc])* $variant,)+
        }

        impl Resource {
            /// Every resource, in encoding order.
            pub const ALL: &[Self] = &[$(Self::$variant,)+];

            /// Its name in usage reports.
            #[must_use]
            pub fn name(self) -> &'static str {
                match self { $(Self::$variant => $name,)+ }
            }

            /// The name of its limit in a plan.
            #[must_use]
            pub fn field(self) -> &'static str {
                match self { $(Self::$variant => concat!($name, "_max"),)+ }
            }

            /// Its name in a sentence.
            #[must_use]
            pub fn noun(self) -> &'static str {
                match self { $(Self::$variant => $noun,)+ }
            }

            /// The limit of a plan that sets none.
            #[must_use]
            pub fn default_limit(self) -> u64 {
                match self { $(Self::$variant => $default,)+ }
            }
        }
    };
}

resources! {
    /// Streams and forks in the account's buckets. Even an empty one has an index entry.
    Streams "streams" "streams" 100_000;
    /// A cluster has at most 20,000.
    Queues "queues" "queues" 1_000;
    /// Includes the default spool. A cluster has at most 1,024 in use, and each needs open files.
    Spools "spools" "spools" 8;
    /// Messages in all queues. Even an empty one has an index entry.
    Messages "messages" "queued messages" 10_000_000;
    /// Each takes about 120 bytes of memory until its window ends.
    DedupKeys "dedup_keys" "dedup keys" 200_000;
    /// Schedules of recurring messages.
    Schedules "schedules" "schedules" 1_000;
    /// Outbox watermarks, one for each database and queue.
    OutboxSources "outbox_sources" "outbox sources" 10_000;
    /// A cluster has at most 1,000.
    Subscriptions "subscriptions" "subscriptions" 100;
    /// Streams linked to subscriptions. A cluster has at most 200,000.
    SubscriptionLinks "subscription_links" "linked streams" 20_000;
    /// Requests in progress on one node, including long polls and SSE. A node allows 16,384 waiting readers.
    OpenRequests "open_requests" "open requests" 4_096;
}

impl Resource {
    /// The stored limit that means unlimited.
    pub const UNLIMITED: u64 = u64::MAX;

    /// The error message for an account that has reached `limit`.
    #[must_use]
    pub fn limit_message(self, account: &str, limit: u64) -> String {
        let (noun, field) = (self.noun(), self.field());
        format!(
            "the account {account} would exceed its limit of {limit} {noun}. Use fewer, or raise {field} in its plan"
        )
    }
}

/// One value for each [`Resource`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct PerResource<T>([T; Resource::ALL.len()]);

impl<T> Index<Resource> for PerResource<T> {
    type Output = T;

    fn index(&self, resource: Resource) -> &T {
        &self.0[resource as usize]
    }
}

impl<T> IndexMut<Resource> for PerResource<T> {
    fn index_mut(&mut self, resource: Resource) -> &mut T {
        &mut self.0[resource as usize]
    }
}
