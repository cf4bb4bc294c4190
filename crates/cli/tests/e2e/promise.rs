//! The promises that the first tier checks. To find the tests of one, search for its name.

/// The argument of `#[first_tier(…)]`.
pub(crate) enum Promise {
    /// Protect: a confirmed write survives the loss of the machine.
    ConfirmedWritesSurvive,
    /// Protect: no response passes an unreplicated commit.
    ResponsesWait,
    /// Protect: only one machine confirms writes.
    OneMachineConfirms,
    /// Protect: a start neither runs on older data nor overwrites the only copy.
    StartsAreSafe,
    /// Protect: the program is not harmed, and what is unprotected is reported.
    ProgramIsUnharmed,
    /// Databases: each commit reaches the stream once, and whole.
    CommitsArriveOnce,
    /// Databases: a commit does not wait for the network.
    CommitsAreLocal,
    /// Databases: there is one writer, and a fenced one keeps its commits.
    OneWriter,
    /// Databases: the history can be restored, branched and rolled back.
    HistoryIsRestorable,
    /// Streams: an acknowledged append is stored once, and readers get it.
    AppendsAreStoredOnce,
    /// Queues: a message is delivered until it is settled, or is reported.
    MessagesAreDelivered,
    /// Queues: a send is as durable as its spool says.
    SendsAreDurable,
    /// Queues: a job is sent once, and only if its transaction commits.
    JobsFollowTransactions,
    /// PDS: an acknowledged or published write is never lost.
    PdsWritesSurvive,
    /// PDS: relays hear what changed at a start, and what was lost at a restore.
    RelaysAreNotified,
    /// PDS: locks and erasures take effect.
    LocksAndErasuresHold,
    /// Clusters: the loss of a minority loses nothing, and a copy displaces no member.
    MinorityLossIsSafe,
    /// Backups: a restore equals its original, or says what is missing.
    RestoresAreComplete,
    /// Access: a key reaches only what it is given.
    KeysAreRestricted,
    /// Upgrades: released data opens whole.
    ReleasedDataOpens,
    /// Status and the manual match the product.
    StatusAndManualMatch,
}
