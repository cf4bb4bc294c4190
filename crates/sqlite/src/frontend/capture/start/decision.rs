//! Decides what a start does. It does no I/O, and the table in `docs/internals/capture.md` is its test.
//!
//! Some decisions only gather a fact or prepare the mirror. The caller carries them out, and asks again.

/// What the stream holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stream {
    Unreadable,
    Empty,
    Database,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MirrorState {
    Missing,
    /// Only its database file is damaged, and the source has exactly its last commit.
    Repairable,
    Damaged,
    /// The stream does not continue it: the server is new or restored, or the URL is another.
    Orphaned,
    /// It has caught up, unless the stream is unreadable.
    Usable,
}

/// The source, compared with a usable mirror. Otherwise it is `Missing` or `Changed`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum File {
    /// Or empty.
    Missing,
    WithoutHeader,
    Truncated,
    OtherPageSize,
    Equal,
    /// It equals the mirror before that caught up.
    Behind,
    /// Its change counter or schema cookie is lower.
    OlderHeader,
    Changed,
}

/// Whether the source is the file that capture followed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    Followed,
    /// It was copied together with capture's directory, or its identity is lost.
    Copied,
    Replaced,
    NeverCaptured,
}

/// Where the stream's last commit came from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Writer {
    ThisFile,
    Another,
    Unknown,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Structure {
    Unchecked,
    Intact,
    Broken,
    /// The mirror fails the check too, as an encrypted database does.
    Opaque,
}

/// The pages in which the source differs from the mirror.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Pages {
    AllLater,
    /// A replicated commit has replaced one of them.
    SomeEarlier,
    Unknown,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Facts {
    pub adopt: bool,
    pub stream: Stream,
    pub mirror: MirrorState,
    pub file: File,
    pub origin: Origin,
    pub writer: Writer,
    /// A connection has the source open.
    pub is_open: bool,
    /// Its `-wal` holds commits.
    pub has_wal: bool,
    /// Since capture last saw it, the power may have failed, or it was copied.
    pub may_be_torn: bool,
    /// It holds nothing but what earlier commits held.
    pub is_earlier: bool,
    /// Later commits in its `-wal` explain every difference.
    pub is_only_in_wal: bool,
    pub structure: Structure,
    pub pages: Pages,
    /// The stream's history was read, or cannot be.
    pub has_read_history: bool,
}

/// Why a source is set aside.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::frontend::capture) enum Reason {
    Fenced,
    Replaced,
    Stale,
    Broken,
    Unverified,
}

/// Why the application is not started.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Refusal {
    Orphaned,
    NoServer,
    OnlyCopyDamaged,
    NotADatabase,
    PageSize,
    NotEmpty,
    Undecided,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Decision {
    /// Let the application create the database.
    Create,
    /// Log the difference, if there is one.
    Keep,
    /// The same, because the operator says so.
    Adopt,
    /// Copy the mirror to the source, which holds nothing else.
    Restore,
    /// Keep the source in `lost/`, and restore.
    SetAside(Reason),
    Refuse(Refusal),

    /// Make a mirror from the source.
    Upload,
    /// Make a mirror from the stream.
    Download,
    /// Copy the source over the mirror's file.
    Repair,
    /// Move the mirror into `lost/`.
    Retire,
    /// Move the `-wal` into `lost/`, because it belongs to the file that the source has replaced.
    SetWalAside,
    CheckStructure,
    ReadHistory,
}

pub(super) fn decide(facts: &Facts) -> Decision {
    if facts.mirror != MirrorState::Usable {
        return without_mirror(facts);
    }
    // Applying another file's `-wal` would corrupt the source, whether that is then kept or set aside.
    let may_have_other_wal = facts.has_wal && !facts.is_open && (facts.adopt || facts.origin == Origin::Replaced);
    match facts.file {
        File::Missing => Decision::Restore,
        File::Equal => Decision::Keep,
        File::WithoutHeader | File::Truncated => unreadable(facts),
        File::OtherPageSize if facts.adopt => Decision::Refuse(Refusal::PageSize),
        _ if may_have_other_wal && facts.structure == Structure::Unchecked => Decision::CheckStructure,
        _ if may_have_other_wal && facts.structure == Structure::Broken => Decision::SetWalAside,
        _ if facts.adopt => Decision::Adopt,
        File::Behind => Decision::Restore,
        File::OtherPageSize | File::OlderHeader | File::Changed => differing(facts),
    }
}

fn without_mirror(facts: &Facts) -> Decision {
    // The mirror may then be the last copy of the database.
    let is_alone = facts.file == File::Missing && facts.stream == Stream::Empty;
    match facts.mirror {
        MirrorState::Orphaned if !facts.adopt => Decision::Refuse(Refusal::Orphaned),
        MirrorState::Orphaned if is_alone => Decision::Restore,
        MirrorState::Repairable => Decision::Repair,
        _ if facts.stream == Stream::Unreadable => Decision::Refuse(Refusal::NoServer),
        MirrorState::Damaged if is_alone => Decision::Refuse(Refusal::OnlyCopyDamaged),
        MirrorState::Orphaned | MirrorState::Damaged => Decision::Retire,
        _ if facts.stream == Stream::Database => Decision::Download,
        _ if is_alone => Decision::Create,
        _ => Decision::Upload,
    }
}

fn unreadable(facts: &Facts) -> Decision {
    // Without a cause for the damage, a file without a header may be the newer one, encrypted.
    let is_damaged = facts.file == File::Truncated || (facts.origin == Origin::Followed && facts.may_be_torn);
    if is_damaged && !facts.adopt {
        Decision::SetAside(Reason::Broken)
    } else {
        Decision::Refuse(Refusal::NotADatabase)
    }
}

fn differing(facts: &Facts) -> Decision {
    let is_stranger = facts.origin == Origin::NeverCaptured;
    if (is_stranger || facts.writer == Writer::Unknown) && !facts.has_read_history {
        Decision::ReadHistory
    } else if is_stranger && facts.is_earlier {
        Decision::SetAside(Reason::Stale)
    } else if is_stranger {
        Decision::Refuse(Refusal::NotEmpty)
    } else if facts.writer == Writer::Another {
        Decision::SetAside(Reason::Fenced)
    } else if facts.origin == Origin::Replaced || facts.file == File::OtherPageSize {
        Decision::SetAside(Reason::Replaced)
    } else if facts.file == File::OlderHeader {
        Decision::SetAside(Reason::Stale)
    } else {
        possible_continuation(facts)
    }
}

/// The source may have every replicated commit, and later ones.
fn possible_continuation(facts: &Facts) -> Decision {
    let is_last_writer = facts.writer == Writer::ThisFile;
    let is_trusted = is_last_writer && !facts.may_be_torn;
    if is_trusted && facts.is_open {
        // A healthy file can fail the other checks, as by clearing a flag that it had set. One that is open cannot be
        // restored, and would stay unprotected.
        Decision::Keep
    } else if facts.is_earlier {
        Decision::SetAside(Reason::Stale)
    } else if is_last_writer && facts.is_only_in_wal {
        Decision::Keep
    } else if facts.structure == Structure::Unchecked {
        Decision::CheckStructure
    } else if facts.structure == Structure::Broken {
        Decision::SetAside(Reason::Broken)
    } else if is_trusted {
        Decision::Keep
    } else if facts.pages == Pages::Unknown && !facts.has_read_history {
        Decision::ReadHistory
    } else if facts.pages == Pages::SomeEarlier || facts.structure == Structure::Opaque {
        // An intact structure proves nothing here: a lost write can leave a valid page behind.
        Decision::SetAside(Reason::Unverified)
    } else if facts.pages != Pages::Unknown && is_last_writer {
        Decision::Keep
    } else if facts.stream == Stream::Unreadable {
        // A start without the server must run, and only the mirror is known to have every confirmed write.
        Decision::SetAside(Reason::Unverified)
    } else {
        Decision::Refuse(Refusal::Undecided)
    }
}

#[cfg(test)]
mod tests;
