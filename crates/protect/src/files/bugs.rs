#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Bug {
    /// A response passes after a cut that began before it was read.
    FilesReleaseEarly,
    /// A new folder is watched, but not listed.
    FilesSkipListing,
    /// Lost events cause no scan.
    FilesIgnoreOverflow,
    /// A write does not mark the other names of its inode.
    FilesIgnoreHardLinks,
    /// A path that cannot be read counts as deleted.
    FilesDeleteUnreadable,
    /// A cut ends after one pass.
    FilesCutOnce,
    /// A cut stores a file that has just been emptied.
    FilesStoreEmptied,
    /// A cut opens a file again to upload it.
    FilesSkipPin,
    /// A cut's commits are sent before its files.
    FilesSendCommitsFirst,
    /// A deletion is recorded before the commits that precede it are replicated.
    FilesRemoveEarly,
    /// A deletion is recorded while an earlier file is pending.
    FilesRemoveBesidePending,
    /// The deletion of a database is not recorded.
    FilesKeepDatabases,
    /// A large file is not marked as pending.
    FilesHidePending,
    /// Each write to a log starts a cut.
    FilesCutForLogs,
    /// Emptying the whole directory counts as wanted.
    FilesRecordWipe,
    /// A collection drops the chunks of an unfinished upload.
    FilesCollectUploads,
    /// A collection drops the chunks of cuts that were appended while it ran.
    FilesCollectLateCuts,
    /// An upload relies on a chunk that a collection has dropped.
    FilesReuseCollected,
}
thread_local! { static BUG: std::cell::Cell<Option<Bug>> = const { std::cell::Cell::new(None) }; }
pub(crate) fn active(bug: Bug) -> bool {
    BUG.get() == Some(bug)
}
#[cfg(test)]
pub(crate) fn plant(bug: Option<Bug>) {
    BUG.set(bug)
}
