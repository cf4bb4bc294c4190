//! Tests that firehose sequence numbers are never reused, whichever backups are restored in whichever order.
//!
//! A restore raises the *floor*, a number that all later sequence numbers exceed. A *witness* is a file outside the PDS
//! directory that records the highest numbers issued, so it survives a rollback of that directory. The *marker* is a
//! file with which the operator tells startup that the directory was restored.

use crate::support::{self, DATA, ManualClock, Server, exists, options, seqs, try_open, try_open_standalone};
use highwater_disk::{Disk as _, SimDisk};
use highwater_host::layout::Paths;
use highwater_host::{OpenError, Options, files, forget, mark_restored};
use highwater_pds::AccountId;
use std::path::Path;
use std::sync::Arc;

const WITNESS: &str = "/outside/witness";

fn with_external_witness() -> Options {
    Options { witness_path: Some(WITNESS.into()), ..options() }
}

/// A machine on which backups are restored in turn.
struct Machine {
    clock: Arc<ManualClock>,
    server: Option<Server>,
    options: Options,
    /// The highest sequence number ever issued.
    newest: u64,
    restores: u64,
    /// The `--min-seq` of the next restore.
    seq_min: Option<u64>,
}

impl Machine {
    fn new(seed: u64, options: Options) -> Self {
        let disk = SimDisk::new(seed);
        highwater_disk::create_directory_durably(&disk, Path::new("/outside")).expect("created");
        let clock = ManualClock::new();
        let server = Server::with(&disk, &clock, options.clone());
        Self { clock, server: Some(server), options, newest: 0, restores: 0, seq_min: None }
    }

    fn server(&mut self) -> &mut Server {
        self.server.as_mut().expect("it runs")
    }

    fn account(&mut self) -> AccountId {
        self.server().account()
    }

    /// Writes records and checks that each new sequence number is above all earlier ones.
    fn write(&mut self, account: AccountId, count: usize) {
        for number in 0..count {
            self.clock.advance(1);
            let text = format!("{number} of {}", self.restores);
            self.server().put(account, "note", &text);
        }
        self.check_numbers();
    }

    fn check_numbers(&mut self) {
        let (host, floor) = (self.server().host.clone(), self.newest);
        let begun = host.state(|state| state.sequence.floor);
        let frames = self.server().frames();
        let newest = seqs(&frames).last().copied().unwrap_or(0);
        assert!(begun <= newest, "a restore should send an event");
        self.newest = floor.max(newest);
    }

    /// Stops the server, copies its disk and starts it again.
    fn copy(&mut self) -> SimDisk {
        let server = self.server.take().expect("it runs");
        let (disk, clock) = (server.disk.clone(), Arc::clone(&server.clock));
        server.worker.stop().expect("stopped");
        self.restores += 1;
        let copy = disk.fork(self.restores);
        self.server = Some(Server::with(&disk, &clock, self.options.clone()));
        copy
    }

    /// Cuts power and restores a backup with a marker. Files outside the volume are kept.
    fn restore(&mut self, copy: &SimDisk) {
        let Server { disk, .. } = self.server.take().expect("it runs");
        disk.power_loss();
        self.restores += 1;
        let next = copy.fork(100 + self.restores);
        for path in [&self.options.witness_path, &self.options.witness_beside_path].into_iter().flatten() {
            if let Some(witness) = files::read(&disk, path).expect("read") {
                files::replace(&next, path, &witness).expect("written");
            }
        }
        mark_restored(&next, Path::new(DATA), self.restores, (None, self.seq_min)).expect("marked");
        self.clock.advance(60_000);
        self.start(&next);
    }

    fn start(&mut self, disk: &SimDisk) {
        let (clock, options) = (Arc::clone(&self.clock), self.options.clone());
        self.server = Some(Server::with(disk, &clock, options));
        let (newest, floor) = (self.newest, self.server().host.state(|state| state.sequence.floor));
        assert!(floor >= newest, "the floor {floor} is below the used sequence number {newest}");
        self.check_numbers();
    }
}

/// Regression: restoring backup A, then a later backup B, then A again raised the floor to the same value as the first
/// time. That was below B's numbers, so consumers skipped every new event.
#[test]
fn restoring_an_older_backup_reuses_no_number() {
    let mut machine = Machine::new(1, with_external_witness());
    let account = machine.account();
    machine.write(account, 3);
    let older = machine.copy();
    machine.write(account, 5);
    machine.restore(&older);
    machine.write(account, 5);
    let newer = machine.copy();
    machine.write(account, 5);
    machine.restore(&newer);
    machine.write(account, 5);
    machine.restore(&older);
    machine.write(account, 5);
}

/// The clock is minutes behind the latest record, so the backup's age is zero both times.
#[test]
fn repeated_restore_with_slow_clock_reuses_no_number() {
    let mut machine = Machine::new(2, with_external_witness());
    let account = machine.account();
    machine.clock.advance(200_000);
    machine.write(account, 3);
    let copy = machine.copy();
    machine.write(account, 5);
    for _ in 0..2 {
        machine.clock.0.fetch_sub(200_000, std::sync::atomic::Ordering::Relaxed);
        machine.restore(&copy);
        machine.write(account, 5);
    }
}

const BESIDE: &str = "/data/pds.known";

fn beside() -> Options {
    Options { witness_beside_path: Some(BESIDE.into()), ..options() }
}

/// Empties the PDS directory, as if its volume were not mounted.
fn empty(disk: &SimDisk) {
    fn clear(disk: &SimDisk, directory: &Path) {
        for name in disk.list(directory).expect("listed") {
            let path = directory.join(name);
            if disk.list(&path).is_ok() {
                clear(disk, &path);
                disk.remove_directory(&path).expect("removed");
            } else {
                disk.remove(&path).expect("removed");
            }
        }
    }
    clear(disk, Path::new(DATA));
}

/// Regression: with the volume unmounted, the server silently created an empty PDS. Relays rejected its sequence
/// numbers, and it could reuse the lost accounts' names.
#[test]
fn missing_directory_is_not_silently_recreated() {
    for options in [beside(), with_external_witness()] {
        let mut machine = Machine::new(3, options.clone());
        let account = machine.account();
        machine.server().worker.run_once();
        machine.write(account, 20);
        let Server { disk, clock, worker, .. } = machine.server.take().expect("it runs");
        worker.stop().expect("stopped");
        empty(&disk);
        let operations = disk.operations();
        let refused = try_open(&disk, &clock, options.clone(), 1).err().expect("it does not open");
        assert!(matches!(refused, OpenError::AccountsGone { .. }), "{refused}");
        let message = refused.to_string();
        for word in ["records 1 accounts", "nothing was changed", "pds restore", "pds forget", "Mount"] {
            assert!(message.contains(word), "{word}: {message}");
        }
        assert!(
            disk.list(Path::new(DATA)).expect("listed").is_empty(),
            "nothing was changed in {operations} operations"
        );
        // The WAL and store are gone, but the layout file remains.
        disk.create_directory(Path::new("/aside")).expect("created");
        files::replace(&disk, &Paths::new(Path::new(DATA)).layout(), &highwater_host::layout::encode_layout(None))
            .expect("written");
        let refused = try_open(&disk, &clock, options.clone(), 2).err().expect("it does not open");
        assert!(matches!(refused, OpenError::AccountsGone { .. }), "{refused}");
        // The operator abandons the accounts. Numbers continue above theirs.
        let held = forget(&disk, Path::new(DATA), 9, None).expect_err("there is something").to_string();
        assert!(held.contains("move the directory away"), "{held}");
        empty(&disk);
        forget(&disk, Path::new(DATA), 9, None).expect("given up");
        let mut server = Server::with(&disk, &clock, options);
        assert!(server.boot.restored.is_some(), "{:?}", server.boot);
        // The empty PDS now restarts normally.
        server = server.restart();
        assert_eq!((server.boot.warnings.clone(), &server.boot.restored), (Vec::new(), &None));
        let next = server.account();
        let first = seqs(&server.frames())[0];
        assert!(first > machine.newest && next == account, "{first} {next:?}");
        let server = server.restart();
        assert_eq!(server.boot.warnings, Vec::<String>::new());
    }
}

/// Regression: opening a backup reset its age. Restoring it twice reused sequence numbers, and starting on an old
/// backup without a marker gave no warning.
#[test]
fn opening_a_backup_preserves_its_age() {
    let mut machine = Machine::new(8, options());
    let account = machine.account();
    machine.write(account, 3);
    let Server { disk, clock, worker, host, .. } = machine.server.take().expect("it runs");
    let running = worker.spawn().expect("threads");
    let copy = Path::new("/copy/pds");
    host.backup(copy).expect("copied");
    running.stop().expect("stopped");
    let kept = Options { directory: copy.into(), ..options() };
    let mut newest = 0;
    for restore in 1..4 {
        clock.advance(600_000);
        let disk = disk.fork(restore);
        mark_restored(&disk, copy, restore, (None, None)).expect("marked");
        // Crash after the WAL is created, then start again.
        disk.stop_at(disk.operations() + 30 * restore);
        drop(try_open_standalone(&disk, &clock, kept.clone(), restore));
        disk.power_loss();
        let mut server = Server::standalone_with(&disk, &clock, kept.clone());
        for _ in 0..20 {
            server.put(account, "note", &format!("of restore {restore}"));
        }
        let seqs = seqs(&server.frames());
        let first = seqs.iter().find(|seq| **seq > 1_000_000).expect("an event for the account");
        assert!(*first > newest, "restore {restore} starts at {first}, but {newest} was already used");
        newest = *seqs.last().expect("frames");
    }
    clock.advance(7 * 3_600_000);
    let unmarked = try_open_standalone(&disk.fork(9), &clock, kept, 9).expect("it opens");
    let first = seqs(&unmarked.frames()).into_iter().find(|seq| *seq > 1_000_000);
    assert!(first > Some(newest), "an unmarked backup is a restore too: {:?}", unmarked.boot);
}

/// Regression: the first account was acknowledged while the witness file was still being written in the background.
#[test]
fn witness_is_written_before_first_account_is_acknowledged() {
    for seed in 0..20 {
        let disk = SimDisk::new(seed);
        let Server { worker, host, .. } = Server::with(&disk, &ManualClock::new(), beside());
        let running = worker.spawn().expect("threads");
        host.create_account(support::new_account()).wait().expect("an account");
        assert!(exists(&disk, Path::new(BESIDE)));
        running.stop().expect("stopped");
    }
}

/// The witness records the first account immediately, not at the first checkpoint five minutes later.
#[test]
fn crash_after_first_account_leaves_a_witness() {
    let mut machine = Machine::new(4, beside());
    assert!(
        !exists(&machine.server().disk, Path::new(BESIDE)),
        "a server without accounts should write no witness file"
    );
    machine.account();
    machine.server().worker.run_once();
    let Server { disk, clock, .. } = machine.server.take().expect("it runs");
    disk.power_loss();
    empty(&disk);
    assert!(matches!(try_open(&disk, &clock, beside(), 1).err(), Some(OpenError::AccountsGone { .. })));
    // An unreadable witness file does not permit a fresh start.
    files::replace(&disk, Path::new(BESIDE), b"rubbish").expect("written");
    let refused = try_open(&disk, &clock, beside(), 2).err().expect("it does not open").to_string();
    assert!(refused.contains("is invalid") && refused.contains("accounts may have existed"), "{refused}");
}

/// The witness file next to the PDS directory detects a rollback without any configuration.
#[test]
fn rollback_of_pds_directory_is_detected() {
    let mut machine = Machine::new(5, beside());
    let account = machine.account();
    machine.write(account, 3);
    let older = machine.copy();
    // The backup lacks this account, which must not count as missing after the restore.
    machine.account();
    machine.write(account, 5);
    // Without a marker, startup warns and keeps the witness's higher values.
    let (clock, lost) = (Arc::clone(&machine.clock), machine.copy());
    let unmarked = older.fork(50);
    let known = files::read(&lost, Path::new(BESIDE)).expect("read").expect("exists");
    files::replace(&unmarked, Path::new(BESIDE), &known).expect("written");
    for _ in 0..2 {
        let server = Server::with(&unmarked, &clock, beside());
        assert!(server.boot.warnings.iter().any(|warning| warning.contains("mark-restored")), "{:?}", server.boot);
        server.worker.stop().expect("stopped");
    }
    assert_eq!(files::read(&unmarked, Path::new(BESIDE)).expect("read"), Some(known));
    machine.restore(&older);
    assert_eq!(machine.server().boot.warnings, Vec::<String>::new(), "the restore should cause no warning");
    machine.copy();
    assert_eq!(machine.server().boot.warnings, Vec::<String>::new(), "the next startup should cause no warning");
    machine.write(account, 5);
    let newer = machine.copy();
    machine.restore(&newer);
    machine.write(account, 5);
    machine.restore(&older);
    machine.write(account, 5);
}

/// After a whole-volume restore with no external witness, startup warns unless the operator supplies a minimum sequence
/// number.
#[test]
fn restore_without_witness_warns_unless_given_min_seq() {
    let mut machine = Machine::new(6, options());
    let account = machine.account();
    machine.write(account, 3);
    let older = machine.copy();
    machine.restore(&older);
    let warnings_about_min_seq = |machine: &mut Machine| {
        machine.server().boot.warnings.iter().filter(|warning| warning.contains("--min-seq")).count()
    };
    assert_eq!(warnings_about_min_seq(&mut machine), 1);
    machine.write(account, 5);
    let newer = machine.copy();
    machine.restore(&newer);
    machine.write(account, 5);
    machine.seq_min = Some(machine.newest - 2);
    machine.restore(&older);
    assert_eq!(warnings_about_min_seq(&mut machine), 0);
    machine.write(account, 5);
}
