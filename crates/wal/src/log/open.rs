//! Opens and recovers the log, and makes what survived durable before anything is appended.
//!
//! Recovery gives each *owner* (a writer such as a Raft group) a verdict, and *flags* those that may have lost frames.
//! The *anchor*, a file outside the log that records how far it was synced, reveals a rollback to an older copy.

use super::{Log, Owner, Segment, Tail};
use crate::anchor::Anchor;
use crate::files::{Files, Listing, Spare, with_context};
use crate::format::segment::{DecodedHeader, SEGMENT_HEADER, SegmentHeader};
use crate::format::state::{LogOffset, RunState, State};
use crate::format::{PAGE, SegmentId};
use crate::reader::LogReader;
use crate::recovered::{LastRun, Recovered, Verdict};
use crate::scan::{Event, Scan, ScanHints, SegmentImage, scan};
use crate::types::{Metrics, OpenError, Options, Rollback};
use crate::verdicts::RecoveryState;
use highwater_base::codec::DecodeError;
use highwater_disk::{File, OpenMode, create_directory_durably};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

/// Pages of the smallest segment: enough for a header, a frame and the table of some owners.
const SEGMENT_PAGES_MIN: u64 = 4;
/// The largest segment size. A frame's length has four bytes, and recovery loads each segment into memory.
const SEGMENT_BYTES_MAX: u64 = 1 << 30;
/// The chunk size for rewriting the log's tail.
const CHUNK: u64 = 1 << 20;

/// The state file as it was found, or a substitute if it is lost.
struct PriorState {
    state: State,
    last_run: LastRun,
    /// The state file is corrupt, or is missing although segments exist.
    lost: bool,
}

/// A segment file that has not been scanned yet.
struct SegmentFile {
    number: u64,
    file: Arc<dyn File>,
    header: DecodedHeader,
}

fn check(options: &Options) -> Result<(), OpenError> {
    let Options { segment_bytes, log_bytes_max, boot_id, .. } = options;
    if !segment_bytes.is_multiple_of(PAGE) || !(SEGMENT_PAGES_MIN * PAGE..=SEGMENT_BYTES_MAX).contains(segment_bytes) {
        return Err(OpenError::Options(
            "the segment size must be a multiple of the page size, from four pages to 1 GiB",
        ));
    }
    if log_bytes_max < segment_bytes {
        return Err(OpenError::Options("the size limit must fit at least one segment"));
    }
    if boot_id.len() > 64 {
        return Err(OpenError::Options("the boot ID must be at most 64 bytes"));
    }
    Ok(())
}

pub(super) fn open(
    files: Files,
    options: Options,
    anchor: Option<(&Path, Rollback)>,
) -> Result<(Log, Recovered), OpenError> {
    check(&options)?;
    let directory = &files.directory;
    with_context(create_directory_durably(&*files.disk, directory), "making", directory)?;
    let lock_path = files.path("lock");
    let lock = files.open(&lock_path, OpenMode::Create)?;
    if !with_context(lock.try_lock(), "locking", &lock_path)? {
        return Err(OpenError::Locked(lock_path));
    }
    let listing = files.list()?;
    for name in &listing.unfinished {
        files.remove(&files.path(name))?;
    }
    let candidates = open_segments(&files, &listing)?;
    let prior = prior_state(&files, &listing, &candidates, &options)?;
    let first = prior.state.first_segment;
    // A crash came after the state file dropped these segments and before they were disposed of. If any owner is
    // flagged, they may have been due for quarantine.
    let flagged = prior.state.owners.values().any(|owner| !owner.mark.is_intact());
    for number in listing.segments.iter().filter(|number| **number < first) {
        match flagged {
            true => files.quarantine(*number)?,
            false => files.remove(&files.segment_path(*number))?,
        }
    }
    let candidates: Vec<_> = candidates.into_iter().filter(|found| found.number >= first).collect();
    let (merged, newest) = scan_segments(&files, &prior, &candidates)?;
    if let Some(anchor) = anchor {
        let end = candidates.last().zip(newest.as_ref());
        check_anchor(
            &files,
            &prior,
            end.map(|(last, scan)| LogOffset { segment: last.number, offset: scan.frames_end }),
            anchor,
        )?;
    }
    if let (Some(newest), Some(last)) = (&newest, candidates.last())
        && prior.state.run_state != RunState::Clean
    {
        make_durable(&files, last, newest)?;
    }
    let mut log = assemble(files, options, &prior.state, candidates, &merged, newest.as_ref(), lock)?;
    log.files.write_state(&log.state(RunState::Open))?;
    log.files.restore_reserve()?;
    if let Some((path, _)) = anchor {
        log.anchor = log.anchor().create(&log.files, path)?.map(|file| (file, path.to_owned()));
    }
    let recovered = Recovered {
        owners: merged.owners.iter().map(|(owner, tracker)| (*owner, tracker.recovery())).collect(),
        unlisted: log.unlisted,
        last_run: prior.last_run,
        cut: newest.and_then(|newest| Some((log.segments.last()?.number, newest.cut?))),
        survivors: merged.survivors,
        reader: log.reader.clone(),
    };
    Ok((log, recovered))
}

/// Compares the anchor with the `end` of the frames that were found.
fn check_anchor(
    files: &Files,
    prior: &PriorState,
    end: Option<LogOffset>,
    (path, rollback): (&Path, Rollback),
) -> Result<(), OpenError> {
    let Some(Anchor { identity, synced }) = Anchor::read(files, path)? else { return Ok(()) };
    let PriorState { state, lost, .. } = prior;
    // A loss that the state file reveals, or the loss of that file, is reported in the owners' verdicts.
    let accounted =
        end.unwrap_or_default().max(state.synced).max(LogOffset { segment: state.first_segment, offset: 0 });
    if identity == state.identity && synced <= accounted {
        Ok(())
    } else if *lost || rollback == Rollback::Accept {
        Ok(Anchor::remove(files, path)?)
    } else {
        Err(OpenError::RolledBack { path: files.directory.clone(), segment: synced.segment, offset: synced.offset })
    }
}

/// Whether a segment's file is shorter than it was created, and frames may have been in the missing part.
fn is_truncated(found: &SegmentFile, bytes: u64, scan: &Scan, known: ScanHints) -> bool {
    let readable = bytes - bytes % PAGE;
    let created = match found.header {
        DecodedHeader::Valid(header) => header.bytes,
        _ => SEGMENT_PAGES_MIN * PAGE,
    };
    match known.frames_end {
        _ if scan.table.is_some() => false,
        Some(end) => end > readable.max(PAGE),
        // An unwritten page after the last batch shows that only unused space is missing.
        None => known.synced > readable || (bytes < created && scan.written_end >= readable),
    }
}

fn open_segments(files: &Files, listing: &Listing) -> Result<Vec<SegmentFile>, OpenError> {
    let mut found = Vec::new();
    for number in &listing.segments {
        let path = files.segment_path(*number);
        let file = files.open(&path, OpenMode::Write)?;
        let mut header = [0; SEGMENT_HEADER];
        // Retry once. Without this header, a tail that was cut off the previous segment would count again.
        let read = file.read_exact_at(&mut header, 0).or_else(|_| file.read_exact_at(&mut header, 0));
        let header = match read {
            Ok(()) => SegmentHeader::decode(&header),
            Err(_) => DecodedHeader::Damaged,
        };
        if let DecodedHeader::Version(version) = header {
            return Err(OpenError::Version { path, version });
        }
        found.push(SegmentFile { number: *number, file, header });
    }
    Ok(found)
}

/// The identity of a new log, which keeps it from accepting another log's segments.
fn new_log_identity(options: &Options) -> u64 {
    options.identity_new.unwrap_or_else(|| boot_identity(&options.boot_id))
}

fn boot_identity(boot_id: &str) -> u64 {
    boot_id.bytes().fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3))
}

fn prior_state(
    files: &Files,
    listing: &Listing,
    candidates: &[SegmentFile],
    options: &Options,
) -> Result<PriorState, OpenError> {
    let read = listing.has_state.then(|| files.read_state().map(State::decode));
    let path = files.path("state");
    match read {
        Some(Ok(Ok(state))) => {
            let last_run = match &state.run_state {
                RunState::Clean => LastRun::Clean,
                RunState::Poisoned(reason) => LastRun::Poisoned(reason.clone()),
                RunState::Open => LastRun::Crashed { same_boot: state.boot_id == options.boot_id },
            };
            return Ok(PriorState { state, last_run, lost: false });
        }
        Some(Ok(Err(DecodeError::Version(version)))) => return Err(OpenError::Version { path, version }),
        // The error may be transient, and treating the file as lost would flag every owner permanently.
        Some(Err(failure)) => return Err(failure.into()),
        Some(Ok(Err(_))) | None => {}
    }
    let headers = candidates.iter().filter_map(|found| match found.header {
        DecodedHeader::Valid(header) => Some(header.segment_id.identity),
        _ => None,
    });
    let state = State {
        identity: headers.into_iter().next().unwrap_or_else(|| new_log_identity(options)),
        run_state: RunState::Open,
        boot_id: options.boot_id.clone(),
        first_segment: listing.segments.first().copied().unwrap_or(1),
        synced: LogOffset::default(),
        unlisted: Verdict::Whole,
        owners: BTreeMap::new(),
    };
    let lost = !listing.segments.is_empty() || listing.has_state;
    let last_run = if lost { LastRun::Crashed { same_boot: false } } else { LastRun::New };
    Ok(PriorState { state, last_run, lost })
}

/// Scans all segments and derives each owner's verdict. Also returns the scan of the newest segment.
fn scan_segments(
    files: &Files,
    prior: &PriorState,
    candidates: &[SegmentFile],
) -> Result<(RecoveryState, Option<Scan>), OpenError> {
    let PriorState { state, lost, .. } = prior;
    let mut merged = RecoveryState::new(&state.owners);
    let mut newest = None;
    let mut expected = state.first_segment;
    for (index, found) in candidates.iter().enumerate() {
        if found.number > expected {
            merged.add(expected, None);
        }
        expected = found.number.saturating_add(1);
        let next = candidates.get(index + 1).filter(|next| next.number == expected).map(|next| next.header);
        let frames_end = match next {
            Some(DecodedHeader::Valid(header)) if header.previous_end >= PAGE => Some(header.previous_end),
            _ => None,
        };
        let synced = if found.number == state.synced.segment { state.synced.offset } else { 0 };
        let known = ScanHints {
            newest: index + 1 == candidates.len() && state.synced.segment <= found.number,
            synced,
            frames_end,
        };
        let segment_id = SegmentId { identity: state.identity, segment: found.number };
        let path = files.segment_path(found.number);
        let image = with_context(SegmentImage::load(&*found.file, segment_id), "reading", &path)?;
        let mut scanned = scan(&image, known);
        let bytes = with_context(found.file.length(), "reading", &path)?;
        if is_truncated(found, bytes, &scanned, known) {
            // Continuing would flag every owner permanently. An error lets the operator restore the complete file.
            if known.newest {
                return Err(OpenError::Truncated { path, bytes });
            }
            scanned.events.push(Event::Hole { offset: bytes, certain: true });
        }
        merged.add(found.number, Some(&scanned));
        newest = Some(scanned);
    }
    if state.synced.segment >= expected {
        merged.add(expected, None);
    }
    merged.finish();
    if *lost {
        merged.mark_all(LogOffset { segment: state.first_segment, offset: 0 });
    }
    Ok((merged, newest))
}

/// Rewrites in place, and syncs, everything that is not known to be synced. After a failed sync, the page cache may
/// hold bytes that never reached the disk, and a second sync would not write them.
fn make_durable(files: &Files, found: &SegmentFile, scan: &Scan) -> Result<(), OpenError> {
    let path = files.segment_path(found.number);
    let mut offset = scan.known_synced.min(scan.frames_end).max(PAGE);
    let mut chunk = vec![0; CHUNK as usize];
    while offset < scan.written_end {
        let length = CHUNK.min(scan.written_end - offset) as usize;
        if found.file.read_exact_at(&mut chunk[..length], offset).is_ok() {
            with_context(found.file.write_at(&chunk[..length], offset), "rewriting", &path)?;
        }
        offset += length as u64;
    }
    Ok(with_context(found.file.sync_data(), "syncing", &path)?)
}

/// The newest segment accepts more frames only if it has no corruption, holes or leftover bytes.
fn tail(found: &SegmentFile, scan: &Scan, bytes: u64) -> Tail {
    let is_frame = |event: &Event| matches!(event, Event::Frame(_));
    let open = matches!(found.header, DecodedHeader::Valid(header) if header.bytes == bytes)
        && scan.table.is_none()
        && scan.cut.is_none()
        && scan.written_end <= scan.frames_end
        && scan.events.iter().all(is_frame);
    Tail {
        write_pos: scan.frames_end.max(scan.written_end),
        record_pos: scan.frames_end,
        flush_pos: scan.frames_end,
        open,
        table: scan.table.as_ref().map(|(offset, _)| *offset),
    }
}

fn assemble(
    files: Files,
    options: Options,
    state: &State,
    candidates: Vec<SegmentFile>,
    merged: &RecoveryState,
    newest: Option<&Scan>,
    lock: Arc<dyn File>,
) -> Result<Log, OpenError> {
    let (spares, next_spare) = spares(&files, &options)?;
    let owners = merged.owners.iter().map(|(owner, tracker)| {
        let mut state = tracker.state;
        state.mark = tracker.verdict();
        (*owner, Owner { state, next_sequence: tracker.next })
    });
    let owners: BTreeMap<_, _> = owners.collect();
    let mut log = Log {
        identity: state.identity,
        owners,
        abandoned: BTreeSet::new(),
        segments: Vec::new(),
        tail: Tail::default(),
        first_segment: state.first_segment,
        unlisted: match (state.unlisted, merged.unlisted) {
            (Verdict::Whole, Some(loss)) => loss.verdict(),
            (mark, _) => mark,
        },
        next_number: state.first_segment.max(state.synced.segment + 1),
        spares,
        next_spare,
        no_space: false,
        retry_space: false,
        reader: LogReader::new(state.identity),
        poisoned: None,
        buffer: Vec::new(),
        batch_bytes_mean: 0,
        metrics: Metrics::default(),
        anchor: None,
        _lock: lock,
        files,
        options,
    };
    for found in candidates {
        let path = log.files.segment_path(found.number);
        let bytes = with_context(found.file.length(), "reading", &path)?;
        if let Some(newest) = newest {
            log.tail = tail(&found, newest, bytes);
        }
        log.next_number = log.next_number.max(found.number.saturating_add(1));
        log.reader.add(found.number, found.file.clone(), bytes);
        let ranges = merged.ranges.get(&found.number).cloned().unwrap_or_default();
        let garbage = merged.garbage.contains(&found.number);
        log.segments.push(Segment { number: found.number, file: found.file, bytes, ranges, garbage });
    }
    // If a later segment was lost, its number is skipped and the tail stays closed.
    log.tail.open &= log.segments.last().is_some_and(|segment| segment.number + 1 == log.next_number);
    Ok(log)
}

/// Opens the spare files, and deletes those that have the wrong size or exceed the limit.
fn spares(files: &Files, options: &Options) -> Result<(Vec<Spare>, u64), OpenError> {
    let mut spares = Vec::new();
    let mut next = 0;
    for name in files.list()?.spares {
        let number = u64::from_str_radix(&name["spare-".len()..], 16).unwrap_or(0);
        next = next.max(number);
        let path = files.path(&name);
        let file = files.open(&path, OpenMode::Write)?;
        let length = with_context(file.length(), "reading", &path)?;
        if length == options.segment_bytes && spares.len() < options.spare_segments_max.max(1) {
            spares.push(Spare { path, file });
        } else {
            files.remove(&path)?;
        }
    }
    Ok((spares, next))
}
