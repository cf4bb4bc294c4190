//! Tests that a backup of a running PDS is consistent, and that `verify` detects faults without changing any file.

use crate::support::{DATA, ManualClock, Server, Writer, batch, options, put, seqs, start, try_open, try_open_with};
use bytes::Bytes;
use highwater_base::Random as _;
use highwater_base::random::SplitMix;
use highwater_disk::sim::Operation;
use highwater_disk::watched::{Call, WatchedDisk, Watcher};
use highwater_disk::{Disk, OpenMode, SimDisk};
use highwater_host::key_file::KeyFile;
use highwater_host::layout::{Paths, encode_layout};
use highwater_host::{
    Dependencies, Host, OpenError, Options, Running, SecretCipher, Secrets, files, mark_restored, verify,
};
use highwater_pds::Fact;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

fn dependencies(disk: &SimDisk, sealer: Option<Arc<dyn SecretCipher>>) -> Dependencies {
    Dependencies { disk: Arc::new(disk.clone()), clock: ManualClock::new(), random: Box::new(SplitMix::new(9)), sealer }
}

fn key(seed: u64) -> Arc<dyn SecretCipher> {
    let disk = SimDisk::new(seed);
    highwater_disk::create_directory_durably(&disk, Path::new("/keys")).expect("created");
    Arc::new(KeyFile::create(&disk, Path::new("/keys/pds.key"), &mut SplitMix::new(seed)).expect("created"))
}

/// A stopped PDS with records in both its store and its WAL, and a session secret.
fn stopped(seed: u64, sealer: Option<Arc<dyn SecretCipher>>) -> SimDisk {
    let (disk, clock) = (SimDisk::new(seed), ManualClock::new());
    let dependencies = Dependencies { clock: clock.clone(), ..dependencies(&disk, sealer) };
    let mut server = try_open_with(&disk, &clock, options(), dependencies).expect("it opens");
    for _ in 0..2 {
        let account = server.account();
        server.put(account, "a", "text");
    }
    let (sealed, secret) = server.host.seal(&[0xa7; 32]);
    let pending = server.host.note(Fact::SessionSecret { sealed, secret });
    server.settle(pending).expect("recorded");
    // Crash, so that recovery has something to clean up.
    drop((server.worker, server.host));
    disk.power_loss();
    disk
}

/// Regression: verification wrote WAL state, and so failed on a read-only disk.
#[test]
fn verify_works_on_a_read_only_disk() {
    const READ_ONLY: i32 = 30;
    let disk = stopped(1, None);
    let before = disk.files();
    for operation in [
        Operation::Write,
        Operation::Sync,
        Operation::SetLength,
        Operation::Reserve,
        Operation::CreateDirectory,
        Operation::SyncDirectory,
        Operation::Rename,
        Operation::Remove,
    ] {
        disk.fail(operation, "", 0, u64::MAX, READ_ONLY);
    }
    for _ in 0..2 {
        let verified = verify(options(), dependencies(&disk, None)).expect("it opens");
        assert_eq!((verified.faults, verified.records, verified.accounts), (Vec::new(), 2, 2));
        assert_eq!(verified.secrets, Secrets::Opened(3));
        assert_eq!(verified.ceiling, 8);
    }
    assert!(disk.files() == before, "no byte of it changed");
}

/// Regression: `verify` reported no faults for a backup whose signing keys could not be decrypted.
#[test]
fn verify_reports_undecryptable_secrets() {
    let right = key(1);
    let disk = stopped(2, Some(right.clone()));
    let intact = verify(options(), dependencies(&disk, Some(right.clone()))).expect("it opens");
    assert_eq!((intact.faults, intact.secrets), (Vec::new(), Secrets::Opened(3)));
    let unknown = verify(options(), dependencies(&disk, None)).expect("it opens");
    assert_eq!(
        (unknown.faults, unknown.secrets),
        (Vec::new(), Secrets::Unchecked),
        "without a key, secrets should be reported as unchecked"
    );
    let wrong = verify(options(), dependencies(&disk, Some(key(2)))).expect_err("another key").to_string();
    assert!(wrong.contains("encrypted with key"), "{wrong}");
    // The key ID matches, but decryption fails.
    let broken = BrokenCipher(right);
    let found = verify(options(), dependencies(&disk, Some(Arc::new(broken)))).expect("it opens");
    assert_eq!(found.secrets, Secrets::Opened(0));
    assert_eq!(found.faults.len(), 3, "{:?}", found.faults);
    let plain = stopped(3, None);
    let needless = verify(options(), dependencies(&plain, Some(key(1)))).expect_err("it has no key").to_string();
    assert!(needless.contains("not encrypted"), "{needless}");
}

/// A key with the right ID that decrypts nothing.
struct BrokenCipher(Arc<dyn SecretCipher>);

impl SecretCipher for BrokenCipher {
    fn id(&self) -> u64 {
        self.0.id()
    }

    fn seal(&self, secret: &[u8], nonce: [u8; 24]) -> Bytes {
        self.0.seal(secret, nonce)
    }

    fn open(&self, _sealed: &[u8]) -> Option<Vec<u8>> {
        None
    }
}

/// A file from a newer release must not be called corrupt, or the operator might restore a backup over good data.
#[test]
fn newer_version_is_not_reported_as_corrupt() {
    let later = |bytes: Vec<u8>| {
        let (mut bytes, end) = (bytes.clone(), bytes.len() - 4);
        bytes[8] = 9;
        let checksum = crc32c::crc32c(&bytes[..end]).to_le_bytes();
        bytes[end..].copy_from_slice(&checksum);
        bytes
    };
    let disk = stopped(4, None);
    let paths = Paths::new(Path::new(DATA));
    let note = highwater_host::backup::encode_note(&highwater_host::backup::Note { applied: 1, at: 1 });
    let layout = encode_layout(None);
    let kept = [(paths.note(), note), (paths.layout(), layout)];
    for (path, bytes) in &kept {
        let disk = disk.fork(1);
        files::replace(&disk, path, &later(bytes.clone())).expect("written");
        let verified = verify(options(), dependencies(&disk, None)).expect_err("it is later");
        let mut refused =
            vec![verified, try_open(&disk, &ManualClock::new(), options(), 1).err().expect("it is later")];
        if *path == paths.layout() {
            match mark_restored(&disk, Path::new(DATA), 1, (None, None)) {
                Err(highwater_host::MarkError::Open(error)) => refused.push(error),
                other => panic!("{other:?}"),
            }
        }
        for error in refused {
            assert!(matches!(error, OpenError::Layout { layout: 9, .. }) && error.is_later_version(), "{error}");
            let message = error.to_string();
            assert!(
                message.contains("newer version of Highwater") && message.contains("unsupported format version"),
                "{message}"
            );
        }
    }
}

/// Reopens the PDS with real threads and a disk watcher.
fn watched(server: Server, watcher: Arc<dyn Watcher>) -> (Host, Writer<Running>) {
    let Server { disk, clock, worker, host, .. } = server;
    worker.stop().expect("stopped");
    drop(host);
    let disk = Arc::new(WatchedDisk::new(disk, watcher));
    let dependencies = Dependencies { disk, clock, random: Box::new(SplitMix::new(1)), sealer: None };
    let (host, worker, _) = start(options(), dependencies).expect("it opens");
    (host, worker.spawn().expect("threads"))
}

/// Submits writes each time the backup starts a file.
struct Writes {
    host: Mutex<Option<Host>>,
    account: highwater_pds::AccountId,
    to: PathBuf,
}

impl Watcher for Writes {
    fn before(&self, call: Call, path: &Path, _bytes: u64) {
        if call != Call::Open || !path.starts_with(&self.to) {
            return;
        }
        if let Some(host) = self.host.lock().expect("intact").clone() {
            let name = path.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
            let name: String = name.chars().filter(char::is_ascii_alphanumeric).collect();
            host.write(self.account, batch(vec![put(&name, "while it was copied")])).wait().expect("written");
        }
    }
}

/// Regression: the backup read the sequence floor (the high-water mark of firehose sequence numbers) last. With
/// concurrent writes the floor was above all of the backup's events, which looks like a truncated WAL.
#[test]
fn backup_is_consistent_under_concurrent_writes() {
    let mut server = Server::new(5);
    let account = server.account();
    server.put(account, "a", "before");
    let to = PathBuf::from("/copy/pds");
    let writes = Arc::new(Writes { host: Mutex::new(None), account, to: to.clone() });
    let (disk, clock) = (server.disk.clone(), Arc::clone(&server.clock));
    let (host, running) = watched(server, writes.clone());
    *writes.host.lock().expect("intact") = Some(host.clone());
    let copied = host.backup(&to);
    let host = writes.host.lock().expect("intact").take().expect("it runs");
    copied.expect("copied");
    let newest = host.state(|state| state.sequence.ceiling());
    running.stop().expect("stopped");
    let kept = Options { directory: to, ..options() };
    let verified = verify(kept.clone(), self::dependencies(&disk, None)).expect("it opens");
    assert_eq!(verified.faults, Vec::<String>::new());
    assert!(verified.ceiling < newest, "{} {newest}", verified.ceiling);
    let copy = try_open(&disk, &clock, kept, 1).expect("it opens");
    assert_eq!(seqs(&copy.frames()).into_iter().rfind(|seq| *seq <= newest), Some(verified.ceiling));
    assert!(copy.text(account, "a").is_some());
}

/// Commits a write and requests a backup while a checkpoint is running.
struct BackupDuringCheckpoint {
    host: Mutex<Option<Host>>,
    account: highwater_pds::AccountId,
    to: PathBuf,
    copied: Mutex<Option<std::thread::JoinHandle<()>>>,
}

impl Watcher for BackupDuringCheckpoint {
    fn before(&self, call: Call, path: &Path, _bytes: u64) {
        if call != Call::Sync || !path.starts_with(Path::new(DATA).join("store")) {
            return;
        }
        let Some(host) = self.host.lock().expect("intact").take() else { return };
        host.write(self.account, batch(vec![put("acknowledged", "before it")])).wait().expect("written");
        let to = self.to.clone();
        let copies = std::thread::spawn(move || {
            host.backup(&to).expect("copied");
        });
        *self.copied.lock().expect("intact") = Some(copies);
        // Let the request arrive before the checkpoint ends.
        std::thread::sleep(std::time::Duration::from_millis(100));
    }
}

/// Regression: a backup used a checkpoint that had started before the request. It lacked acknowledged writes and could
/// not be restored.
#[test]
fn backup_during_checkpoint_includes_acknowledged_writes() {
    let mut server = Server::new(17);
    let account = server.account();
    server.put(account, "a", "before");
    let to = PathBuf::from("/copy/pds");
    let hook =
        Arc::new(BackupDuringCheckpoint { host: Mutex::new(None), account, to: to.clone(), copied: Mutex::new(None) });
    let disk = server.disk.clone();
    let (host, running) = watched(server, hook.clone());
    *hook.host.lock().expect("intact") = Some(host.clone());
    host.write(account, batch(vec![put("b", "before")])).wait().expect("written");
    host.checkpoint().expect("created");
    let copied = hook.copied.lock().expect("intact").take().expect("a checkpoint ran");
    copied.join().expect("copied");
    running.stop().expect("stopped");
    let verified = verify(Options { directory: to, ..options() }, self::dependencies(&disk, None)).expect("it opens");
    assert_eq!((verified.faults, verified.records), (Vec::new(), 3));
}

/// Everything read from a backup is checksummed.
#[test]
fn verify_detects_bit_flips_in_a_backup() {
    let disk = stopped(6, None);
    let to = Path::new("/copy/pds");
    let clock = ManualClock::new();
    let Server { worker, host, .. } = try_open(&disk, &clock, options(), 1).expect("it opens");
    let running = worker.spawn().expect("threads");
    let summary = host.backup(to).expect("copied");
    running.stop().expect("stopped");
    let written = Vec::from_iter(disk.files().into_iter().filter(|(path, _)| path.starts_with(to)));
    let bytes_written = written.iter().map(|(_, bytes)| bytes.len() as u64).sum();
    assert_eq!((summary.files, summary.bytes), (written.len() as u64, bytes_written));
    let kept = Options { directory: to.into(), ..options() };
    let mut random = SplitMix::new(7);
    let (mut seen, mut flips) = (0, 0);
    for (path, bytes) in disk.files().into_iter().filter(|(path, _)| path.starts_with(to)) {
        for _ in 0..20 {
            let offset = random.below(bytes.len() as u64);
            let disk = disk.fork(flips);
            disk.flip_bit(&path, offset).expect("flipped");
            let found = verify(kept.clone(), dependencies(&disk, None));
            let fault = found.as_ref().map_or(true, |found| !found.faults.is_empty());
            if !fault {
                // An undetected flip must be in unused bytes.
                let found = found.expect("it opens");
                assert_eq!(
                    (found.records, found.accounts, found.secrets),
                    (2, 2, Secrets::Opened(3)),
                    "{path:?} {offset}"
                );
            }
            flips += 1;
            seen += u64::from(fault);
        }
    }
    assert!(seen * 2 > flips, "{seen} of {flips}");
    let file = disk.open(&Paths::new(to).layout(), OpenMode::Write).expect("exists");
    file.set_length(3).expect("cut");
    assert!(verify(kept, dependencies(&disk, None)).is_err());
}
