//! The kinds of problem. Each has an alert in `packaging/monitoring/` and a section in `docs/operations/problems.md`.

use super::cluster::ADD_WITNESS;
use crate::api::Severity::{self, Degraded, Notice, Outage, Warning};

/// One kind of problem.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Kind {
    /// Its stable name.
    pub code: &'static str,
    /// How much it matters.
    pub severity: Severity,
    /// The command to run next, unless a problem has a more exact one.
    pub(crate) command: &'static str,
    /// Whether it makes the cluster not `healthy`.
    pub(crate) is_unhealthy: bool,
    /// Whether only the affected node can see it, and so tells the others.
    pub(crate) is_reported: bool,
}

impl Kind {
    const fn new(code: &'static str, severity: Severity, command: &'static str) -> Self {
        Self { code, severity, command, is_unhealthy: false, is_reported: false }
    }

    const fn unhealthy(self) -> Self {
        Self { is_unhealthy: true, ..self }
    }

    const fn reported(self) -> Self {
        Self { is_reported: true, ..self }
    }
}

const STATUS: &str = "highwater status";
const CLUSTER_STATUS: &str = "highwater cluster status";
const WAIT: &str = "highwater cluster status --wait";
const DISK: &str = "df -h";
const SPOOLS: &str = "highwater spool list";
const PDS_STATUS: &str = "highwater pds status";
const CHECK_CONFIG: &str = "highwater check-config";
const SAVE_THE_REST: &str = "highwater backup --except-damaged BACKUP_DIR";

macro_rules! kinds {
    ($($name:ident = $kind:expr;)+) => {
        $(pub(crate) const $name: Kind = $kind;)+

        /// Every kind. Problems of equal severity are listed in this order.
        pub const ALL: &[Kind] = &[$($name),+];
    };
}

kinds! {
    NODE_STOPPED = Kind::new("node_stopped", Outage, "dmesg").unhealthy();
    NODE_DISMISSED = Kind::new("node_dismissed", Outage, "systemctl disable --now highwater").unhealthy();
    NODE_NOT_ACCEPTED = Kind::new("node_not_accepted", Outage, CLUSTER_STATUS).unhealthy();
    RECOVERY_NEEDED = Kind::new("recovery_needed", Outage, "highwater cluster recover --help").unhealthy();
    NO_MAJORITY = Kind::new("no_majority", Outage, CLUSTER_STATUS).unhealthy();
    NODE_NOT_READY = Kind::new("node_not_ready", Outage, "highwater health --wait 60");
    DISK_FULL = Kind::new("disk_full", Outage, DISK);
    NO_LEADER = Kind::new("no_leader", Outage, CLUSTER_STATUS).unhealthy();
    SPOOL_UNAVAILABLE = Kind::new("spool_unavailable", Outage, SPOOLS).unhealthy();
    SPOOL_WAITING = Kind::new("spool_waiting", Outage, SPOOLS).unhealthy();
    PDS_FAILED = Kind::new("pds_failed", Outage, PDS_STATUS).unhealthy();
    PDS_UNAVAILABLE = Kind::new("pds_unavailable", Outage, PDS_STATUS);
    PDS_EMAIL_FAILING = Kind::new("pds_email_failing", Outage, CHECK_CONFIG).reported();
    OBJECT_STORE_UNREADABLE = Kind::new("object_store_unreadable", Outage, CHECK_CONFIG).unhealthy().reported();
    CERTIFICATE_INVALID = Kind::new("certificate_invalid", Outage, CHECK_CONFIG).reported();

    NODE_DOWN = Kind::new("node_down", Degraded, "systemctl start highwater").unhealthy();
    NODE_IMPAIRED = Kind::new("node_impaired", Degraded, STATUS).unhealthy();
    NODE_BEHIND = Kind::new("node_behind", Degraded, WAIT).unhealthy();
    DISK_LOW = Kind::new("disk_low", Degraded, DISK);
    GROUP_STOPPED = Kind::new("group_stopped", Degraded, SAVE_THE_REST).unhealthy().reported();
    GROUP_STARTING = Kind::new("group_starting", Degraded, WAIT);
    DATA_CORRUPT = Kind::new("data_corrupt", Degraded, SAVE_THE_REST).unhealthy().reported();
    REPLICA_CORRUPT = Kind::new("replica_corrupt", Degraded, WAIT).unhealthy();
    REPLICA_DIVERGED = Kind::new("replica_diverged", Degraded, CLUSTER_STATUS).unhealthy();
    REPLICAS_MISSING = Kind::new("replicas_missing", Degraded, WAIT).unhealthy();
    SPOOL_COPIES_MISSING = Kind::new("spool_copies_missing", Degraded, SPOOLS).unhealthy();
    OFFLOAD_FAILING = Kind::new("offload_failing", Degraded, CHECK_CONFIG).unhealthy().reported();
    PDS_CANNOT_LEAD = Kind::new("pds_cannot_lead", Degraded, STATUS);
    OFFSITE_BEHIND = Kind::new("offsite_behind", Degraded, CHECK_CONFIG).reported();
    PDS_WRITES_FAILING = Kind::new("pds_writes_failing", Degraded, PDS_STATUS).reported();

    NODE_ABSENT = Kind::new("node_absent", Warning, CLUSTER_STATUS);
    IDENTITY_CONFLICT = Kind::new("identity_conflict", Warning, CLUSTER_STATUS).reported();
    ADDRESS_UNKNOWN = Kind::new("address_unknown", Warning, CLUSTER_STATUS);
    LINK_BROKEN = Kind::new("link_broken", Warning, CLUSTER_STATUS);
    DRAIN_BLOCKED = Kind::new("drain_blocked", Warning, CLUSTER_STATUS);
    LOST_WRITES_KEPT = Kind::new("lost_writes_kept", Warning, "highwater cluster export-lost --help");
    CLOCK_SKEWED = Kind::new("clock_skewed", Warning, "timedatectl");
    CLOCK_JUMPED = Kind::new("clock_jumped", Warning, "highwater clock accept");
    CLOCK_UNCONFIRMED = Kind::new("clock_unconfirmed", Warning, "timedatectl");
    LOOKS_RESTORED = Kind::new("looks_restored", Warning, "highwater mark-restored --help");
    OFFSITE_SHARED = Kind::new("offsite_shared", Warning, "highwater backup take-over --help");
    OFFSITE_CLEANUP_FAILING = Kind::new("offsite_cleanup_failing", Warning, CHECK_CONFIG);
    OPEN_FILES_LOW = Kind::new("open_files_low", Warning, "systemctl edit highwater").reported();
    SEND_LIMIT_REACHED = Kind::new("send_limit_reached", Warning, "highwater queue list").reported();
    MESSAGES_OVERDUE = Kind::new("messages_overdue", Warning, "highwater queue list").reported();
    SUBSCRIPTION_FAILING = Kind::new("subscription_failing", Warning, "highwater subscription list");
    DATABASE_CONTESTED = Kind::new("database_contested", Warning, "highwater db status FILE").reported();
    DATABASE_WITHOUT_WRITER = Kind::new("database_without_writer", Warning, "highwater db list").reported();
    DATABASE_UNPROTECTED = Kind::new("database_unprotected", Warning, "highwater db status FILE").reported();
    PDS_UNANNOUNCED = Kind::new("pds_unannounced", Warning, "highwater pds announce").reported();
    PDS_RELAY = Kind::new("pds_relay", Warning, PDS_STATUS).reported();
    PDS_IDENTITY = Kind::new("pds_identity", Warning, PDS_STATUS).reported();

    STREAMS_OVERDUE = Kind::new("streams_overdue", Notice, "highwater stream list");
    CAPTURE_VANISHED = Kind::new("capture_vanished", Notice, "highwater db status FILE").reported();
    QUEUE_STALLED = Kind::new("queue_stalled", Notice, "highwater queue list").reported();
    MESSAGES_EXPIRED = Kind::new("messages_expired", Notice, "highwater queue list").reported();
    PDS_ACCOUNT_LIMIT = Kind::new("pds_account_limit", Notice, "highwater pds check-relay").reported();
    PDS_RELAY_UNCONFIRMED = Kind::new("pds_relay_unconfirmed", Notice, "highwater pds announce --force").reported();
    REHEARSAL = Kind::new("rehearsal", Notice, "highwater restore --help");
    SEND_LIMIT_NEAR = Kind::new("send_limit_near", Notice, "highwater queue list").reported();
    DEAD_LETTERS = Kind::new("dead_letters", Notice, "highwater queue list").reported();
    ZONE_RISK = Kind::new("zone_risk", Notice, "highwater cluster join --zone NEW_ZONE --url MEMBER_URL --data DIR --peer-address ADDRESS");
    WITNESS_NEEDED = Kind::new("witness_needed", Notice, ADD_WITNESS);
    SINGLE_COPY = Kind::new("single_copy", Notice, "highwater queue move --help");
}

/// The kind with this code. A newer release may report others.
#[must_use]
pub fn find(code: &str) -> Option<&'static Kind> {
    ALL.iter().find(|kind| kind.code == code)
}
