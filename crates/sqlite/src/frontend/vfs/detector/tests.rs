//! Tests that commits are detected in SQLite's writes to the `-wal` file.
//!
//! A *spill* is a frame that SQLite writes before the commit because its page cache is full. *Backfill* is a
//! checkpoint's copying of frames into the database file.

use super::*;

const PAGE: u32 = 512;
const A: ConnectionId = ConnectionId(1);
const B: ConnectionId = ConnectionId(2);

fn detector() -> CommitDetector {
    let mut detector = CommitDetector::new(PAGE, LogPosition(0));
    detector.begin(A, 0).expect("begin");
    let mut header = [0; 32];
    header[8..12].copy_from_slice(&PAGE.to_be_bytes());
    assert_eq!(detector.write(A, &header, 0), Ok(WalWrite::Plain));
    detector
}

/// Writes a frame's header and page, and returns the result for the page.
fn frame(detector: &mut CommitDetector, frame: u32, page: u32, size: u32) -> Result<WalWrite, Unexpected> {
    let offset = detector.frame_offset(frame);
    let mut header = [0; 24];
    header[..4].copy_from_slice(&page.to_be_bytes());
    header[4..8].copy_from_slice(&size.to_be_bytes());
    assert_eq!(detector.write(A, &header, offset)?, WalWrite::Plain);
    detector.write(A, &[7; PAGE as usize], offset + 24)
}

fn commit(detector: &mut CommitDetector, last: u32, page: u32, size: u32, end: u64) -> Vec<(u32, u32)> {
    let commit = Commit { frame: last, pages_after: size };
    assert_eq!(frame(detector, last, page, size), Ok(WalWrite::CommitPage(commit)));
    let images = detector.images(commit);
    let logged = Logged { commit, end: LogPosition(end) };
    detector.logged(logged);
    detector.confirm(logged, 0);
    images
}

#[test]
fn commit_uses_the_last_frame_of_each_page() {
    let mut detector = detector();
    for (number, page) in [(1, 3), (2, 4), (3, 3)] {
        assert_eq!(frame(&mut detector, number, page, 0), Ok(WalWrite::Plain));
    }
    assert_eq!(
        detector.write(A, &[9; PAGE as usize], detector.frame_offset(2) + 24),
        Ok(WalWrite::Plain),
        "overwriting an uncommitted frame should be allowed"
    );
    let images = commit(&mut detector, 4, 1, 9, 10);
    assert_eq!(images, [(1, 4), (3, 3), (4, 2)]);
}

/// The frames of a savepoint that was rolled back are written over by other pages, and fewer of them.
#[test]
fn rolled_back_savepoint_is_not_logged() {
    let mut detector = detector();
    for (number, page) in [(1, 3), (2, 4), (3, 5)] {
        frame(&mut detector, number, page, 0).expect("spill");
    }
    let images = commit(&mut detector, 2, 8, 9, 10);
    assert_eq!(images, [(3, 1), (8, 2)]);
    assert_eq!(detector.frames(), 2);
}

/// Frames of a rolled-back spill must not hide another connection's later frames.
#[test]
fn rolled_back_spill_does_not_hide_the_next_transaction() {
    let mut detector = detector();
    commit(&mut detector, 1, 2, 9, 10);
    detector.begin(A, 1).expect("begin");
    frame(&mut detector, 2, 5, 0).expect("spill");
    frame(&mut detector, 3, 6, 0).expect("spill");
    detector.abandon();
    detector.begin(A, 1).expect("begin");
    assert_eq!(commit(&mut detector, 2, 7, 9, 20), [(7, 2)]);
}

#[test]
fn unexpected_write_patterns_are_rejected() {
    let mut detector = detector();
    assert_eq!(detector.write(B, &[0; 24], detector.frame_offset(1)), Err(Unexpected::NoTransaction));
    assert_eq!(frame(&mut detector, 2, 1, 0), Err(Unexpected::Order { frame: 2, last: 0 }));
    let offset = detector.frame_offset(1);
    assert_eq!(detector.write(A, &[0; 25], offset), Err(Unexpected::Shape { offset, length: 25 }));
    assert_eq!(detector.write(A, &[0; 512], 3), Err(Unexpected::Shape { offset: 3, length: 512 }));
    let last = Commit { frame: 1, pages_after: 9 };
    assert_eq!(frame(&mut detector, 1, 2, 9), Ok(WalWrite::CommitPage(last)));
    detector.logged(Logged { commit: last, end: LogPosition(5) });
    assert_eq!(
        frame(&mut detector, 1, 2, 9),
        Err(Unexpected::AfterCommit { frame: 1 }),
        "a committed frame should not be written again"
    );
    assert_eq!(
        frame(&mut detector, 1, 3, 9),
        Err(Unexpected::AfterCommit { frame: 1 }),
        "a committed frame should not be reused for another page"
    );
    let (mut header, offset) = ([0; 24], detector.frame_offset(1));
    header[3] = 2;
    assert_eq!(detector.write(A, &header, offset), Ok(WalWrite::Plain), "its checksum may be rewritten");
    assert_eq!(detector.begin(B, 2), Err(Unexpected::Lost { published: 2, captured: 1 }));
}

#[test]
fn pages_past_the_end_and_the_lock_page_are_left_out() {
    let lock = 0x4000_0000 / PAGE + 1;
    let mut detector = detector();
    frame(&mut detector, 1, lock, 0).expect("spill");
    frame(&mut detector, 2, lock + 2, 0).expect("spill");
    assert_eq!(commit(&mut detector, 3, lock + 1, lock + 1, 10), [(lock + 1, 3)]);
}

#[test]
fn backfill_reports_the_last_covered_commit() {
    let mut detector = detector();
    commit(&mut detector, 1, 2, 9, 10);
    detector.begin(A, 1).expect("begin");
    frame(&mut detector, 2, 3, 0).expect("frame");
    commit(&mut detector, 3, 2, 9, 20);
    assert_eq!(detector.backfill(0), LogPosition(0));
    assert_eq!(detector.backfill(2), LogPosition(10));
    assert_eq!(detector.backfill(3), LogPosition(20));
    assert_eq!(detector.backfill(1), LogPosition(20), "the position should never move back");
    detector.begin(A, 0).expect("begin");
    let mut header = [0; 32];
    header[8..12].copy_from_slice(&PAGE.to_be_bytes());
    detector.write(A, &header, 0).expect("restart");
    assert_eq!(commit(&mut detector, 1, 2, 9, 30), [(2, 1)]);
    assert_eq!(detector.backfill(0), LogPosition(20), "the old frames are in the file");
}

/// Writes a frame as SQLite 3.55 does: the page, then the header.
fn frame_page_first(detector: &mut CommitDetector, frame: u32, page: u32, size: u32) -> WalWrite {
    let offset = detector.frame_offset(frame);
    assert_eq!(detector.write(A, &[7; PAGE as usize], offset + 24), Ok(WalWrite::Plain));
    let mut header = [0; 24];
    header[..4].copy_from_slice(&page.to_be_bytes());
    header[4..8].copy_from_slice(&size.to_be_bytes());
    detector.write(A, &header, offset).expect("a header")
}

#[test]
fn header_after_its_page_completes_a_commit() {
    let mut detector = detector();
    assert_eq!(frame_page_first(&mut detector, 1, 3, 0), WalWrite::Plain);
    let commit = Commit { frame: 2, pages_after: 9 };
    assert_eq!(frame_page_first(&mut detector, 2, 4, 9), WalWrite::CommitPage(commit));
    assert_eq!(detector.images(commit), [(3, 1), (4, 2)]);
}

/// The page before the header may be an overwrite in place that a savepoint then rolled back.
#[test]
fn reused_frame_is_not_complete_without_its_checksum() {
    let mut detector = detector();
    frame_page_first(&mut detector, 1, 3, 0);
    assert_eq!(frame_page_first(&mut detector, 1, 4, 9), WalWrite::Plain);
    assert_eq!(detector.announced(), Some(Commit { frame: 1, pages_after: 9 }));
    assert!(detector.missed_commit(1) && !detector.missed_commit(0));
}
