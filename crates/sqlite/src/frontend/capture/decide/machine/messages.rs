//! The inputs and outputs of capture's state machine.

use crate::frontend::capture::decide::evidence::Evidence;

/// What has happened.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Input {
    /// Published frames were added to the queue.
    Queued {
        /// Their size.
        bytes: u64,
        /// They are in memory, which [`super::Machine::may_copy`] has allowed.
        is_copied: bool,
    },
    /// The follower cannot go on.
    Interrupted(Evidence),
    /// A response needs a ticket. The evidence was gathered after it was read.
    Response(Evidence),
    /// The thread of that response offers to log its frames, which saves two wake-ups.
    Offer {
        /// The mirror takes commits.
        has_room: bool,
    },
    /// The worker has no job.
    Ready {
        /// Gathered after every ticket so far was issued.
        evidence: Evidence,
        /// The mirror takes commits.
        has_room: bool,
    },
    /// The running job has ended.
    Done(Outcome),
    /// The state of replication must be checked now.
    Check,
    /// The application has ended.
    Finish,
    /// Capture cannot continue, as when it was fenced.
    Stop,
}

/// What the caller does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Output {
    /// Hold the response with this ticket.
    Ticket(u64),
    /// Run the job, and report [`Input::Done`]. Only one runs at a time.
    Run(Job),
    /// Drop the queue, so that the application's checkpoints go on.
    Detach,
}

/// Work that needs the disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Job {
    /// Open the database if it exists, and give it a mirror.
    Open {
        /// A response waits for it.
        is_awaited: bool,
    },
    /// Log every queued frame.
    Log,
    /// Log the pages that differ from the mirror, and queue the frames after them.
    Compare(Comparison),
    /// Fail with the error that describes this obstacle.
    Report(Obstacle),
    /// Check replication, and checkpoint the mirror if that is due.
    Maintain,
    /// Is never run, because capture excludes no writer at the end.
    Exclude,
    /// Sync the mirror's log.
    End,
}

/// Why a comparison runs. All are performed alike.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Comparison {
    /// The database has just been opened, or a job has failed.
    Resume,
    /// Is never run, because the reader follows a writer without locks too.
    Recover,
    /// The database has a change that is not among the queued frames.
    Verify,
}

/// Why capture cannot go on for now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Obstacle {
    /// The mirror takes no commits.
    BacklogFull,
    /// What was seen in the application's files.
    Seen(Evidence),
}

/// How a job ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Outcome {
    /// It succeeded.
    Succeeded,
    /// [`Job::Open`] found no database to open yet.
    NoDatabase,
    /// [`Job::Log`] succeeded, or a comparison that has logged every commit before its start.
    Logged {
        /// The mirror's last commit.
        lsn: u64,
        /// The mirror's log has grown long.
        needs_checkpoint: bool,
    },
    /// [`Job::Maintain`] succeeded, and saw this of the mirror's stream.
    Maintained {
        /// The epoch that was claimed last.
        epoch: u64,
        /// The last commit that the stream has.
        acknowledged_lsn: u64,
    },
    /// A comparison found a difference that must not be replicated.
    Unexplained,
    /// It failed.
    Failed {
        /// Waiting can help.
        is_temporary: bool,
    },
}
