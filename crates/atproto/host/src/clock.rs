//! The clock of a PDS that runs on a node.

use highwater_base::{Clock, Millis};
use highwater_node::pds::Link;
use std::sync::Arc;

/// Follows the cluster's time, or the system clock on a single node. Otherwise one leader with a wrong clock would expire
/// every firehose event, and sign revisions so far ahead that relays reject all commits until that time.
pub(crate) struct ClusterClock {
    pub link: Link,
    pub system: Arc<dyn Clock>,
}

impl Clock for ClusterClock {
    fn wall(&self) -> Millis {
        self.link.cluster_time().unwrap_or_else(|| self.system.wall())
    }

    fn monotonic(&self) -> u64 {
        self.system.monotonic()
    }
}
