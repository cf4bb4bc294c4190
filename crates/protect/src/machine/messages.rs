//! What the machine and its driver tell each other.

use crate::error::Error;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

/// How often a round looks for copies of databases that are gone before they were sent. A program that keeps creating
/// and deleting scratch databases would otherwise hold it for good.
const COPY_SEARCHES_MAX: u32 = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    /// The command line names it.
    Named,
    /// The start found it in the directory, or restored it.
    Found,
    /// The program created it.
    Created,
}

/// A member with the driver's handle on it. A file that is deleted and created again gets another ID.
#[derive(Debug, Clone)]
pub(crate) struct Member<H> {
    pub id: u64,
    pub file: PathBuf,
    pub origin: Origin,
    /// A round waits for its end, and takes no ticket.
    pub has_left: bool,
    /// Its file has left with unlogged commits and is still open. Every round has since waited for its new name.
    pub is_traced: bool,
    pub handle: H,
}

/// What an examination of the directory has found.
#[derive(Debug, Default)]
pub(crate) struct Changes {
    /// The members whose files may have changed.
    pub touched: BTreeSet<PathBuf>,
    /// The members whose databases have only been opened.
    pub opened: BTreeSet<PathBuf>,
    /// The databases that are not members.
    pub created: BTreeSet<PathBuf>,
    /// The present and former members whose files were written or have arrived, in the order of those events.
    pub sequence: Vec<PathBuf>,
    /// A member may be gone or replaced.
    pub has_removal: bool,
    /// Only the events that have come since can confirm a finding.
    pub is_provisional: bool,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Round {
    /// How many databases the program had created or renamed when the round last chose its members.
    pub(super) created: u64,
    /// The same when it first chose them. It may not have waited for later ones, and so does not confirm them.
    pub(super) created_at_start: u64,
    /// How many members had joined by then. Those had every commit that precedes its responses.
    pub(super) joined: u64,
    pub(super) copy_searches: u32,
}

/// Where the rows of a round's responses may be, although its wait has failed for no member.
#[derive(Debug, Clone, Default)]
pub(crate) struct Unlogged {
    /// The members that the wait has passed because their files had left their names with unlogged commits.
    pub(super) files: BTreeMap<u64, PathBuf>,
    has_renamed: bool,
    /// The new databases that are not replicated, if an awaited one was replaced or emptied meanwhile.
    pub possible_copies: Vec<PathBuf>,
}

impl Unlogged {
    /// `is_renamed` says that its file has gone to another name in the directory.
    pub fn add<H>(&mut self, member: &Member<H>, is_renamed: bool) {
        if !member.is_traced {
            self.files.insert(member.id, member.file.clone());
            self.has_renamed |= is_renamed;
        }
    }

    /// What the machine gets after that wait.
    pub fn into_input<H>(mut self, mut round: Round) -> Input<H> {
        let may_search = round.copy_searches < COPY_SEARCHES_MAX;
        // A file that was deleted or has left the directory may have been copied first.
        let has_deleted = !self.has_renamed && !self.files.is_empty();
        let searches = may_search && (has_deleted || !self.possible_copies.is_empty());
        round.copy_searches += u32::from(searches);
        if !searches {
            self.possible_copies.clear();
        }
        if self.has_renamed || searches { Input::Passed(round, self) } else { Input::Replicated(round, None) }
    }
}

/// A member whose file has left its name.
#[derive(Debug)]
pub(crate) struct Removal {
    pub file: PathBuf,
    /// Where that is, or was when it was deleted. `None` if it may be anywhere.
    pub last_path: Option<PathBuf>,
    /// It is captured under a new name, which may have joined long before. A response confirms that the old one is gone.
    pub is_rename: bool,
}

/// Why the directory is examined.
#[derive(Debug, Clone)]
pub(crate) enum Purpose {
    Tick,
    Round,
    /// A round has waited in vain for this member.
    Retry {
        round: Round,
        id: u64,
        file: PathBuf,
    },
    /// A round must find the commits of these members.
    Trace(Round, Unlogged),
    Close,
}

#[derive(Debug)]
pub(crate) enum Input<H> {
    Tick,
    /// The gate has read responses from the program.
    Responses,
    /// The result of [`Decision::AwaitReplication`]: the member for which the wait failed, if any.
    Replicated(Round, Option<Member<H>>),
    /// The same if it has passed commits that are now under other names, or may be.
    Passed(Round, Unlogged),
    /// The result of [`Decision::AwaitOwnership`].
    Owned(Round, bool),
    Joined(PathBuf, Origin, H),
    Examined(Purpose, Changes),
    /// The program has renamed a file while it was examined. The files of removed members have left these names again.
    Outrun(BTreeSet<PathBuf>),
    Settled(Purpose),
    Removed(Removal),
    /// Its database has left its name while it was open, and has had no commit since. It is removed once it is closed.
    Lingers(PathBuf),
    /// The end of the member with this ID is complete. `is_stored` says that its stream has a state of its file.
    Concluded {
        id: u64,
        is_stored: bool,
    },
    /// A new database cannot join before the directory is examined again.
    Vanished,
    /// A new database cannot join until its disk has more space. Each examination finds it again.
    Postponed(PathBuf, Error),
    /// It has had nothing to do for a while.
    Idle(PathBuf),
    Slept(PathBuf),
    /// It may have work although its files have not changed.
    Unsettled(PathBuf),
    /// Its capture cannot continue.
    Stopped(Member<H>, Error),
    Failed(Error),
    /// The program has ended.
    Close,
}

/// The driver performs these in order, and gives the machine each result before it goes on.
#[derive(Debug)]
pub(crate) enum Output<H> {
    /// Results in `Examined`.
    Examine {
        purpose: Purpose,
        rechecks: bool,
    },
    Wake(Member<H>),
    /// Results in `Removed` if its file is gone and closed, or in `Lingers`.
    RemoveIfDeleted(Member<H>),
    /// Results in `Concluded` if this member that has left has nothing more to send.
    Conclude(Member<H>),
    /// Precedes the starts of these files, because each start changes a folder and would prolong the next wait.
    AwaitFolders(BTreeSet<PathBuf>),
    /// Results in `Joined`, `Vanished` or `Postponed`.
    Start(PathBuf),
    /// Results in `Outrun` if a file that the examination has met may be elsewhere by now.
    Verify,
    /// Results in `Settled`.
    Settle(Purpose),
    /// Results in `Slept` if it is watched, and the stream has all its commits.
    TrySleep(Member<H>),
    /// Results in `Unsettled` if it must be woken.
    CheckSleep(Member<H>),
    StopProgram,
    Decide(Decision<H>),
}

/// What happens to a round next. The waits run beside the machine.
#[derive(Debug)]
pub(crate) enum Decision<H> {
    /// Wait until the streams have what these members have committed so far.
    AwaitReplication(Round, Vec<Member<H>>),
    /// Ask whether the directory's last start is this one, and this member's stream is still its own.
    AwaitOwnership(Round, Option<Member<H>>),
    /// A new database has commits and no capture. Wait for a tick, and begin the round again.
    AwaitSpace,
    Release,
    Reset,
}
