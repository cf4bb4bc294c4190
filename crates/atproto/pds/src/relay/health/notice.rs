//! The notices about a relay, with their remedies.

use super::{Doubt, Health, Verdict};

impl Health {
    /// Why it is unknown whether a relay without a fault has the latest events, and how to find out. The text follows
    /// the relay's name, and its first command is the next step.
    #[must_use]
    pub fn notice(&self) -> Option<&'static str> {
        match self.verdict {
            _ if self.fault().is_some() => None,
            _ if self.ahead_at.is_some() => Some(
                "reports a cursor that is ahead of this PDS, as after a restore that was not marked, so it will skip \
                 new posts. Run `highwater pds announce --force`, and then `highwater status` for the remedy",
            ),
            _ if self.audit.lacks_commits() => Some(
                "has missed commits that its cursor has passed. Run `highwater pds announce --resync --yes`. It skips \
                 posts after a restore that was not marked, and drops them while this PDS's clock is ahead, or DID \
                 resolution fails or gives another PDS or key. `highwater pds check-relay` lists the accounts that \
                 still differ. If it shows `throttled`, first ask the relay's operator for a higher account limit",
            ),
            Verdict::Unknown(Doubt::Inherited) => Some(
                "has not reported what it has read since this PDS was upgraded or taken over. To find out whether it \
                 reads, run `highwater pds announce --force`",
            ),
            Verdict::Unknown(Doubt::Unconfirmed) => Some(
                "has not confirmed that it has every event. To find out whether it reads, run \
                 `highwater pds announce --force`",
            ),
            Verdict::Unknown(Doubt::Unverifiable) => Some(
                "has not confirmed the latest events. To find out whether it reads, run \
                 `highwater pds announce --force`",
            ),
            Verdict::Unknown(Doubt::Unreported) | Verdict::Asking { .. } => {
                Some("does not report what it has read. `highwater pds check-relay` compares the accounts with it")
            }
            _ if self.is_audit_interrupted() => Some(
                "has read the latest commits, but has not shown that it kept them. They are compared once it is \
                 connected. To ask it to connect, run `highwater pds announce --force`",
            ),
            _ if self.audit.erasures.is_pending() => Some(
                "may still show inactive or erased accounts, which this PDS looks up there one by one. After a \
                 restart, `highwater pds announce --force` continues that. `highwater pds check-relay` shows why lookups fail",
            ),
            _ => None,
        }
    }
}
