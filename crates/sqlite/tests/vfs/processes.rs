//! One of two processes is killed at each step of attaching, committing, checkpointing and detaching.
//!
//! The victim is a thread that freezes while its file locks are released, so it runs no cleanup.

use crate::counting::{STEP, step};
use crate::fixture::{Fixture, integrity, number, path};
use crate::mirror::Mirror;
use highwater_disk::SimDisk;
use highwater_sqlite::engine::OpenOptions;
use rusqlite::{Connection, ffi};
use std::ffi::c_int;
use std::sync::atomic::{AtomicI64, Ordering::SeqCst};
use std::sync::mpsc::channel;
use std::sync::{Arc, OnceLock};

const INSERT: &str = "INSERT INTO t VALUES (randomblob(700)), (randomblob(700)), (randomblob(700))";

fn process(disk: &SimDisk) -> Fixture {
    Fixture::with(disk, OpenOptions { timer: false, segment_bytes: 4_000, ..OpenOptions::default() })
}

/// Adds steps that touch no file: before each wal-index lock change, and between the two copies of its header.
fn intercept(connection: &Connection) {
    static METHODS: OnceLock<[ffi::sqlite3_io_methods; 2]> = OnceLock::new();
    unsafe extern "C" fn lock(file: *mut ffi::sqlite3_file, first: c_int, count: c_int, flags: c_int) -> c_int {
        step();
        // SAFETY: forwards SQLite's call.
        unsafe { METHODS.wait()[0].xShmLock.expect("set")(file, first, count, flags) }
    }
    unsafe extern "C" fn barrier(_: *mut ffi::sqlite3_file) {
        step();
    }
    let mut file: *mut ffi::sqlite3_file = std::ptr::null_mut();
    // SAFETY: the connection is open, and the new table behaves like the old one.
    unsafe {
        ffi::sqlite3_file_control(
            connection.handle(),
            c"main".as_ptr(),
            ffi::SQLITE_FCNTL_FILE_POINTER,
            (&raw mut file).cast(),
        );
        let plain = *(*file).pMethods;
        (*file).pMethods = &METHODS.get_or_init(|| {
            [plain, ffi::sqlite3_io_methods { xShmLock: Some(lock), xShmBarrier: Some(barrier), ..plain }]
        })[1];
    }
}

fn work(victim: &Fixture, committed: &AtomicI64) -> rusqlite::Result<()> {
    let connection = victim.try_open("app.db")?;
    intercept(&connection);
    for then in ["PRAGMA wal_checkpoint", "DELETE FROM pad; PRAGMA wal_checkpoint(TRUNCATE); PRAGMA cache_size=2", ""] {
        connection.execute_batch(INSERT)?;
        committed.fetch_add(3, SeqCst);
        connection.execute_batch(then)?;
    }
    Ok(())
}

/// Returns `false` once `at` is past the victim's last step.
fn kill_at(base: &SimDisk, at: u64, survivor_attached: bool) -> bool {
    let (disk, committed) = (base.fork(at), Arc::new(AtomicI64::new(0)));
    let (victim, survivor) = (Arc::new(process(&disk)), process(&disk));
    // The survivor has read nothing yet, so the victim's close counts as the last one and checkpoints.
    let early = survivor_attached.then(|| survivor.open());
    let ((frozen, is_frozen), (_thaw, thawed)) = (channel(), channel::<()>());
    let (process_of_thread, count) = (victim.clone(), committed.clone());
    std::thread::spawn(move || {
        let mut steps = 0;
        STEP.set(Some(Box::new(move || {
            steps += 1;
            if steps == at {
                frozen.send(()).expect("the test");
                thawed.recv().expect_err("only dropped");
            }
        })));
        drop(work(&process_of_thread, &count));
    });
    let killed = is_frozen.recv().is_ok();
    victim.kill();

    let (connection, committed) = (early.unwrap_or_else(|| survivor.open()), committed.load(SeqCst));
    let seen = number(&connection, "SELECT count(*) FROM t");
    assert!([committed, committed + 3].contains(&seen) && (killed || seen == 9), "step {at}: {seen} of {committed}");
    connection.execute_batch(INSERT).unwrap_or_else(|error| panic!("step {at}: {error}"));
    let power_lost = disk.fork(at);
    power_lost.power_loss();
    for connection in [&connection, &process(&power_lost).open()] {
        assert_eq!(
            (number(connection, "SELECT count(*) FROM t"), &*integrity(connection)),
            (seen + 3, "ok"),
            "step {at}"
        );
    }
    assert_eq!(number(&connection, "PRAGMA wal_checkpoint(TRUNCATE)"), 0, "step {at}: a dead process holds a lock");
    let (engine, mut mirror) = (survivor.registry.find(&path("app.db")).expect("open").engine.clone(), Mirror::new(at));
    mirror.claim(&engine);
    mirror.send_all(&engine);
    assert!(mirror.restore().1 == survivor.bytes("app.db"), "step {at}: the restore differs from the file");
    drop(connection);
    disk.crash_process();
    killed
}

#[test]
fn kill_at_any_step_leaves_atomic_commits_and_a_matching_log() {
    let fixture = Fixture::bound(1, 1_024, 1);
    fixture.open().execute_batch("CREATE TABLE t(b); CREATE TABLE pad AS SELECT randomblob(5000)").expect("schema");
    for survivor_attached in [true, false] {
        let steps = (1..).take_while(|at| kill_at(&fixture.disk, *at, survivor_attached)).count();
        assert!(steps > 150, "{steps}");
    }
}

#[test]
fn a_transaction_that_meets_a_half_published_header_is_busy_and_succeeds_when_repeated() {
    let fixture = Fixture::bound(2, 1_024, 0);
    let connection = fixture.open();
    connection.execute_batch("CREATE TABLE t(b); BEGIN; SELECT * FROM t").expect("reading");
    let header = fixture.registry.find(&path("app.db")).expect("open").index.map(0, 32 << 10, false).expect("mapped");
    // SAFETY: the change counter of the header's second copy is inside the region.
    unsafe { (*header.add(14)).fetch_add(1, SeqCst) };
    assert_eq!(
        connection.execute_batch(INSERT).expect_err("torn").sqlite_error_code(),
        Some(rusqlite::ErrorCode::DatabaseBusy)
    );
    connection.execute_batch(&format!("ROLLBACK; {INSERT}")).expect("repeated");
}

#[test]
fn descriptor_exhaustion_leaves_the_sync_to_another_process() {
    let disk = Fixture::bound(3, 1_024, 0).disk.clone();
    let (first, second) = (process(&disk), process(&disk));
    let (writer, _reader) = (first.open(), second.open());
    writer.execute_batch(&format!("PRAGMA synchronous=NORMAL; CREATE TABLE t(b); {INSERT}")).expect("written");
    let engine = second.registry.find(&path("app.db")).expect("open").engine.clone();
    disk.fail(highwater_disk::sim::Operation::Open, ".log", 0, 1, libc::EMFILE);
    engine.tick();
    assert!(engine.stop_reason().is_none() && engine.status()["log"]["unsynced_bytes"] != 0);
    engine.tick();
    assert_eq!(engine.status()["log"]["unsynced_bytes"], 0);
}

#[test]
fn another_shared_memory_layout_is_rejected() {
    use highwater_disk::{Disk, OpenMode};
    let fixture = Fixture::bound(4, 1_024, 0);
    let connection = fixture.open();
    let header =
        fixture.disk.open(&path("app.db-highwater/shm"), OpenMode::Write).and_then(|file| file.map(0, 64 << 10));
    header.expect("mapped").words()[0].fetch_add(1 << 48, SeqCst);
    assert!(process(&fixture.disk).try_open("app.db").expect_err("refused").to_string().contains("another release"));
    connection.execute_batch("CREATE TABLE t(b)").expect("unaffected");
}
