//! Why a replica with readable files has left its group.

/// Why a replica was closed, to be rebuilt from other nodes. Its message is the reason in the status.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Retirement {
    /// It has less than it acknowledged, or it was already retired when the node started.
    #[error("its files are an older copy, so it must not vote. It is rebuilt once the group has a leader")]
    RolledBack,
    /// It applied entries that its group does not have.
    #[error("its history differs from its group's, so it must not vote. It is rebuilt from the other nodes")]
    Diverged,
    /// It is of a PDS that a restore has replaced.
    #[error("the cluster's PDS was restored, so this replica is rebuilt from the new one")]
    PdsReplaced,
}
