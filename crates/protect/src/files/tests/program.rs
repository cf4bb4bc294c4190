//! The requests of a program that writes files as real ones do.

use crate::files::name::Name;

/// Above the limit that responses wait for.
pub(super) const LARGE_BYTES: usize = 4 * PAGE_BYTES;
/// The program can write between the reads of two pages.
pub(super) const PAGE_BYTES: usize = 300;
pub(super) const SMALL_BYTES: usize = 8;

/// The user has given this file with `--files-log`.
pub(super) const NAMED_LOG: &str = "app.log";
/// The program keeps this file open, and only appends text.
pub(super) const TEXT_LOG: &str = "access.log";

/// The program overwrites this file and commits a count in turn, so each step depends on the one before it.
pub(super) const CURSOR: &str = "cursor";
pub(super) const DATABASE: &str = "app.db";

pub(super) fn name(text: impl AsRef<str>) -> Name {
    Name::parse(text.as_ref().as_bytes()).expect("a valid name")
}

/// What a response tells its client.
#[derive(Debug, Clone)]
pub(super) enum Promise {
    /// The file has this version, or a later one.
    Version(Name, u64),
    /// The same, but only if the verdict is "protected", and in the last whole state.
    WholeVersion(Name, u64),
    /// The file begins with these bytes.
    Starts(Name, &'static [u8]),
    /// The file is stored, or the commit that has imported it.
    Spooled(Name),
    Deleted(Name),
    DatabaseDeleted(Name),
    Commit,
}

/// One system call, or one commit.
#[derive(Debug, Clone)]
pub(super) enum Step {
    MakeFolder(Name),
    /// It creates a missing file. The contents are the version, padded to a length.
    Write(Name, u64, usize),
    /// This too creates a missing file.
    Append(Name, &'static [u8]),
    /// Writes the version at an offset, in place.
    Patch(Name, usize, u64),
    Close(Name),
    Rename(Name, Name),
    Link(Name, Name),
    Unlink(Name),
    SetReadable(Name, bool),
    AddRow(Name),
    DeleteRow(Name),
    Import(Name),
    /// Commits the version of [`CURSOR`] as the count, or gives that file the next version if the count has it already.
    MoveCursor,
    CreateDatabase(Name),
    DeleteDatabase(Name),
    Respond(Promise),
}

/// Each worker serves one request at a time.
pub(super) const WORKERS: usize = 9;

pub(super) fn install() -> Vec<Step> {
    let files =
        ["settings", "linked", "key", NAMED_LOG, "pack-0", CURSOR].map(|it| Step::Write(name(it), 0, SMALL_BYTES));
    let others = [
        Step::Append(name(TEXT_LOG), b"\n"),
        Step::Link(name("linked"), name("link")),
        Step::CreateDatabase(name(DATABASE)),
    ];
    let promises = ["settings", "key"].map(|it| Step::Respond(Promise::Version(name(it), 0)));
    files.into_iter().chain(others).chain(promises).collect()
}

/// The worker's request of this number, from 1. `choice` is random.
pub(super) fn request(worker: usize, number: u64, choice: u64) -> Vec<Step> {
    let write = |file: &str, bytes| Step::Write(name(file), number, bytes);
    let promise = |file: &str| Step::Respond(Promise::Version(name(file), number));
    let tenant = name(format!("tenant-{number}.db"));
    match (worker, choice % 3) {
        (0..=2, _) => upload(&format!("{worker}-{number}"), choice),
        (3, 0) => vec![write("settings", 0), write("settings", SMALL_BYTES), promise("settings")],
        (3, 1) => vec![write("linked", SMALL_BYTES), promise("link")],
        (3, _) => {
            [vec![write(NAMED_LOG, SMALL_BYTES), Step::Append(name(TEXT_LOG), b"\n")], false_log(number, choice / 3)]
                .concat()
        }
        (4, 0) => vec![Step::SetReadable(name("key"), false), Step::SetReadable(name("key"), true)],
        (4, _) => vec![
            Step::CreateDatabase(tenant.clone()),
            Step::AddRow(tenant.clone()),
            Step::DeleteRow(tenant.clone()),
            Step::DeleteDatabase(tenant.clone()),
            Step::Respond(Promise::DatabaseDeleted(tenant)),
        ],
        (5, 0) => [update("large-store", 4, number), vec![confirm_if_protected("large-store", number)]].concat(),
        (5, _) => [update("store", 2, number), vec![confirm_if_protected("store", number)]].concat(),
        (6, size) => compact(number, if size == 0 { LARGE_BYTES } else { PAGE_BYTES }),
        (7, 0) => spool(number),
        (7, _) => vec![Step::MoveCursor, Step::Respond(Promise::Commit)],
        // Like `git gc`. The next one waits until this pack is stored.
        _ => vec![write(&format!("pack-{number}"), LARGE_BYTES), Step::Unlink(name(format!("pack-{}", number - 1)))],
    }
}

/// The request only writes a file. A task then imports and deletes it, perhaps before a cut has seen it.
fn spool(number: u64) -> Vec<Step> {
    let file = name(format!("spool-{number}"));
    let request = [Step::Write(file.clone(), number, SMALL_BYTES), Step::Respond(Promise::Spooled(file.clone()))];
    request.into_iter().chain([Step::Import(file.clone()), Step::Unlink(file)]).collect()
}

fn confirm_if_protected(file: &str, version: u64) -> Step {
    Step::Respond(Promise::WholeVersion(name(file), version))
}

/// Like LMDB: a page of data, and then the first page.
fn update(store: &str, page: usize, version: u64) -> Vec<Step> {
    vec![Step::Patch(name(store), page * PAGE_BYTES, version), Step::Patch(name(store), 0, version)]
}

/// Like Redis: a merged segment, a manifest that names it, and the deletion of the old one.
fn compact(number: u64, bytes: usize) -> Vec<Step> {
    let mut steps = vec![
        Step::Write(name(format!("segment-{number}")), number, bytes),
        Step::Write(name("manifest.new"), number, SMALL_BYTES),
        Step::Rename(name("manifest.new"), name("manifest")),
    ];
    steps.extend((number > 1).then(|| Step::Unlink(name(format!("segment-{}", number - 1)))));
    steps.push(confirm_if_protected("manifest", number));
    steps
}

pub(super) const BUSY_TASKS: u64 = 6;
/// Its store calls for a pause, which its commits must not slip past.
pub(super) const STORE_AND_COMMITS: u64 = 4;

/// One turn of a task that never pauses.
pub(super) fn busy(task: u64, version: u64) -> Vec<Step> {
    match task % BUSY_TASKS {
        0 => update("index", 2, version),
        1 => update("large-index", 4, version),
        2 => vec![Step::Append(name("journal"), b"\0")],
        3 => vec![Step::MoveCursor],
        STORE_AND_COMMITS => [update("index", 2, version), vec![Step::MoveCursor; 4]].concat(),
        _ => ["first", "second"].map(|file| Step::Write(name(file), version, SMALL_BYTES)).into(),
    }
}

/// The two halves of a job whose row and file last only for a moment.
pub(super) fn brief_file(number: u64) -> [Vec<Step>; 2] {
    let file = name(format!("job-{number}"));
    [
        vec![Step::Write(file.clone(), number, SMALL_BYTES), Step::AddRow(file.clone())],
        vec![Step::DeleteRow(file.clone()), Step::Unlink(file)],
    ]
}

/// Writes data to a file that only has the name of a log.
fn false_log(number: u64, choice: u64) -> Vec<Step> {
    let file = name(format!("{number}.log"));
    let append = |bytes: &'static [u8]| Step::Append(file.clone(), bytes);
    let promise = |bytes: &'static [u8]| Step::Respond(Promise::Starts(file.clone(), bytes));
    match choice % 5 {
        // Like LevelDB, whose records may end with text.
        0 => vec![append(b"\0a"), append(b"b"), promise(b"\0ab")],
        1 => vec![append(b""), append(b"a"), promise(b"a")],
        2 => vec![append(b"a"), append(b"\0"), promise(b"a\0")],
        // An attachment, and one that replaces a shorter one.
        3 => vec![append(b"a"), append(b"b"), Step::Close(file.clone()), promise(b"ab")],
        _ => vec![append(b"a"), Step::Write(file.clone(), u64::from_le_bytes(*b"replaced"), 8), promise(b"replaced")],
    }
}

fn upload(folder: &str, choice: u64) -> Vec<Step> {
    let (file, temporary) = (name(format!("{folder}/file")), name(format!("{folder}/temporary")));
    let bytes = if choice.is_multiple_of(11) { LARGE_BYTES } else { SMALL_BYTES };
    let written = if choice.is_multiple_of(2) { &file } else { &temporary };
    let mut steps = vec![
        Step::MakeFolder(name(folder)),
        Step::Write(written.clone(), 0, 0),
        Step::Write(written.clone(), 1, bytes),
    ];
    steps.extend((*written != file).then(|| Step::Rename(temporary.clone(), file.clone())));
    steps.push(Step::AddRow(file.clone()));
    if !choice.is_multiple_of(3) {
        steps.extend([
            Step::DeleteRow(file.clone()),
            Step::Unlink(file.clone()),
            Step::Respond(Promise::Deleted(file)),
        ]);
    }
    steps.push(Step::Respond(Promise::Commit));
    steps
}
