//! A node that offloads its oldest files to an object store. Only reads of offloaded data depend on that store.

use bytes::Bytes;
use highwater_base::Offset;
use highwater_base::random::SplitMix;
use highwater_disk::system::{SystemClock, SystemRandom};
use highwater_disk::{Disk, SimDisk};
use highwater_node::backup::{Local, copy, restore, verify};
use highwater_node::data_dir::restore_marker;
use highwater_node::{ColdOptions, ColdStatus, Config, Handle, Node, OpenError, ReadRequest, Unavailable};
use highwater_store::cold::ChunkSource;
use highwater_store::{ColdError, ColdTier, Folder};
use highwater_stream::{Append, Create, Operation, ReadFrom};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinSet;

const CHUNK_BYTES: usize = 30_000;
const CHUNKS: u8 = 20;

fn runtime() -> Runtime {
    Builder::new_multi_thread().worker_threads(2).enable_all().build().expect("a runtime")
}

/// An object store that can be made to fail or to respond late.
struct FlakyStore {
    folder: Folder,
    /// 0: responds; 1: fails; 2: blocks until the value changes.
    mode: AtomicU64,
}

impl FlakyStore {
    fn new(disk: &SimDisk) -> Arc<Self> {
        disk.create_directory(Path::new("/cold")).expect("made");
        Arc::new(Self { folder: Folder::new(Arc::new(disk.clone()), "/cold"), mode: AtomicU64::new(0) })
    }

    fn set(&self, mode: u64) {
        self.mode.store(mode, Ordering::SeqCst);
    }

    fn check_available(&self) -> Result<(), ColdError> {
        while self.mode.load(Ordering::SeqCst) == 2 {
            std::thread::sleep(Duration::from_millis(5));
        }
        match self.mode.load(Ordering::SeqCst) {
            0 => Ok(()),
            _ => Err(ColdError::Unreachable("connection refused".to_owned())),
        }
    }
}

impl ColdTier for FlakyStore {
    fn put(&self, name: &str, bytes: u64, next_chunk: ChunkSource<'_>) -> Result<(), ColdError> {
        self.check_available().and_then(|()| self.folder.put(name, bytes, next_chunk))
    }

    fn read(&self, name: &str, offset: u64, length: u64) -> Result<Bytes, ColdError> {
        self.check_available().and_then(|()| self.folder.read(name, offset, length))
    }

    fn delete(&self, name: &str) -> Result<(), ColdError> {
        self.check_available().and_then(|()| self.folder.delete(name))
    }

    fn place(&self) -> String {
        self.folder.place()
    }
}

fn config(data: &str, tier: Option<Arc<dyn ColdTier>>) -> Config {
    Config {
        groups: 2,
        wal_segment_bytes: 1 << 20,
        wal_bytes_max: 16 << 20,
        checkpoint_bytes: 64 << 10,
        scrub_bytes_per_second: 0,
        store: highwater_store::Options { file_bytes_max: 128 << 10, ..Default::default() },
        cold: tier.map(|tier| ColdOptions { local_bytes_max: 0, interval_ms: 20, ..ColdOptions::new(tier) }),
        ..Config::new(data)
    }
}

fn open(disk: &SimDisk, data: &str, tier: &Arc<FlakyStore>) -> Result<Node, OpenError> {
    open_with(disk, config(data, Some(Arc::clone(tier) as _)))
}

fn open_with(disk: &SimDisk, config: Config) -> Result<Node, OpenError> {
    Node::open(config, Arc::new(disk.clone()), Arc::new(SystemClock::new()), Box::new(SystemRandom))
}

async fn append(handle: &Handle, path: &str, fill: u8) {
    let append = Append::plain("application/octet-stream", Bytes::from(vec![fill; CHUNK_BYTES]));
    handle.write(path.to_owned(), Operation::Append(append)).await.expect("serves").result.expect("taken");
}

async fn fill(handle: &Handle, path: &str) {
    let create = Create::plain("application/octet-stream", handle.issue_incarnation(), Bytes::new());
    handle.write(path.to_owned(), Operation::Create(create)).await.expect("serves").result.expect("created");
    for fill in 0..CHUNKS {
        append(handle, path, fill).await;
    }
}

async fn read(handle: &Handle, path: &str, from: usize) -> Result<Bytes, Unavailable> {
    let request = ReadRequest {
        path: path.to_owned(),
        incarnation: None,
        from: ReadFrom::At(Offset(from as u64)),
        length_max: 50_000,
        leader: true,
        wait_ms: None,
    };
    handle.read(request).await.map(|answer| answer.expect("there").body)
}

/// Reads a stream from its beginning and checks every byte.
async fn check(handle: &Handle, path: &str, chunks: usize) {
    let mut at = 0;
    while at < chunks * CHUNK_BYTES {
        let bytes = read(handle, path, at).await.expect("readable");
        assert!(!bytes.is_empty(), "{path} ends at {at}");
        assert!(bytes.iter().enumerate().all(|(index, byte)| usize::from(*byte) == (at + index) / CHUNK_BYTES % 256));
        at += bytes.len();
    }
}

fn cold_status(handle: &Handle) -> ColdStatus {
    handle.status().object_store.expect("there is one")
}

/// Waits until the object store's status satisfies `condition`.
fn wait(handle: &Handle, what: &str, condition: impl Fn(&ColdStatus) -> bool) -> ColdStatus {
    let until = Instant::now() + Duration::from_secs(60);
    loop {
        let status = cold_status(handle);
        if condition(&status) {
            return status;
        }
        assert!(Instant::now() < until, "{what}: {status:?}");
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// Creates a stream with the bytes of [`fill`], and waits until its start is only in the object store.
///
/// It takes one write. After many, a checkpoint could merge the start into a newer file, which stays local.
fn fill_and_offload(runtime: &Runtime, handle: &Handle, path: &str) {
    let body = Bytes::from_iter((0..CHUNKS).flat_map(|fill| [fill; CHUNK_BYTES]));
    let create = Create::plain("application/octet-stream", handle.issue_incarnation(), body);
    let created = runtime.block_on(handle.write(path.to_owned(), Operation::Create(create)));
    created.expect("serves").result.expect("created");
    wait(handle, "files to move", |status| status.moved_files >= 2);
}

fn objects(disk: &SimDisk) -> Vec<(String, Vec<u8>)> {
    let files = disk.files().into_iter().map(|(path, bytes)| (path.display().to_string(), bytes));
    files.filter(|(path, _)| path.starts_with("/cold/life-")).collect()
}

#[test]
fn old_files_are_offloaded_read_and_deleted_with_their_stream() {
    let (runtime, disk) = (runtime(), SimDisk::new(1));
    let tier = FlakyStore::new(&disk);
    let node = open(&disk, "/data", &tier).expect("opens");
    let handle = node.handle();
    runtime.block_on(async {
        fill(&handle, "a").await;
        fill(&handle, "b").await;
    });
    let status = wait(&handle, "files to move", |status| status.moved_files >= 4);
    assert!(status.place == "file:///cold" && status.failing_since_ms.is_none(), "{status:?}");
    runtime.block_on(async {
        check(&handle, "a", CHUNKS.into()).await;
        check(&handle, "b", CHUNKS.into()).await;
    });
    let of_groups: u64 = handle.status().groups.iter().map(|group| group.storage.cold).sum();
    assert!(of_groups > 4 * 100_000, "{of_groups}");
    node.shutdown().expect("a clean end");

    let node = open(&disk, "/data", &tier).expect("opens again");
    let handle = node.handle();
    runtime.block_on(async {
        check(&handle, "a", CHUNKS.into()).await;
        for path in ["a", "b"] {
            let delete = Operation::Delete { incarnation: None };
            handle.write(path.to_owned(), delete).await.expect("serves").result.expect("deleted");
        }
        // Something has to be written, in both groups, for the next checkpoints.
        for path in ["c", "d", "e", "f"] {
            fill(&handle, path).await;
        }
    });
    wait(&handle, "objects to go", |status| status.erased_objects >= 4);
    node.shutdown().expect("a clean end");
}

#[test]
fn node_serves_local_data_without_its_object_store() {
    let (runtime, disk) = (runtime(), SimDisk::new(1));
    let tier = FlakyStore::new(&disk);
    let node = open(&disk, "/data", &tier).expect("opens");
    fill_and_offload(&runtime, &node.handle(), "a");
    node.shutdown().expect("a clean end");

    tier.set(1);
    let node = open(&disk, "/data", &tier).expect("opens without it");
    let handle = node.handle();
    runtime.block_on(async {
        assert_eq!(read(&handle, "a", 0).await, Err(Unavailable::ColdStoreUnreachable));
        for round in 0..CHUNKS {
            append(&handle, "a", CHUNKS + round).await;
        }
        let tail = read(&handle, "a", (2 * usize::from(CHUNKS) - 1) * CHUNK_BYTES).await.expect("it is stored locally");
        assert_eq!(tail.len(), CHUNK_BYTES);
    });
    let status = wait(&handle, "failures to be reported", |status| status.moves_failed > 0 && status.reads_failed > 0);
    assert!(status.failing_since_ms.is_some(), "{status:?}");
    assert!(status.last_error.expect("why").contains("connection refused"));
    tier.set(0);
    wait(&handle, "it to recover", |status| status.failing_since_ms.is_none() && status.moved_files > 0);
    runtime.block_on(check(&handle, "a", 2 * usize::from(CHUNKS)));
    node.shutdown().expect("a clean end");
}

/// A hung object store blocks only a few of its own readers, and never a shutdown.
#[test]
fn unresponsive_object_store_blocks_no_local_io_or_shutdown() {
    let (runtime, disk) = (runtime(), SimDisk::new(1));
    let tier = FlakyStore::new(&disk);
    let mut settings = config("/data", Some(Arc::clone(&tier) as _));
    settings.cold_reads_max = 2;
    let node = open_with(&disk, settings).expect("opens");
    let handle = node.handle();
    fill_and_offload(&runtime, &handle, "a");
    tier.set(2);
    let mut waiting = JoinSet::new();
    for _ in 0..6 {
        let handle = handle.clone();
        waiting.spawn_on(async move { read(&handle, "a", 0).await }, runtime.handle());
    }
    runtime.block_on(async {
        for round in 0..CHUNKS {
            append(&handle, "a", CHUNKS + round).await;
        }
        let tail = read(&handle, "a", (2 * usize::from(CHUNKS) - 1) * CHUNK_BYTES).await.expect("it is stored locally");
        assert_eq!(tail.len(), CHUNK_BYTES);
        // Two readers hold the permits. The others are rejected quickly.
        for _ in 0..4 {
            let ended = tokio::time::timeout(Duration::from_secs(30), waiting.join_next()).await.expect("in time");
            assert_eq!(ended.expect("a reader").expect("no panic"), Err(Unavailable::ColdReadsExhausted));
        }
    });
    let (sender, ended) = mpsc::channel();
    std::thread::spawn(move || sender.send(node.shutdown().is_ok()));
    assert_eq!(ended.recv_timeout(Duration::from_secs(60)), Ok(true), "a shutdown does not wait for it");
    tier.set(1);
}

#[test]
fn foreign_or_missing_object_store_prevents_startup() {
    let (runtime, disk) = (runtime(), SimDisk::new(1));
    let tier = FlakyStore::new(&disk);
    let node = open(&disk, "/data", &tier).expect("opens");
    fill_and_offload(&runtime, &node.handle(), "a");
    node.shutdown().expect("a clean end");
    let before = objects(&disk);

    let error = open(&disk, "/other", &tier).expect_err("another cluster's").to_string();
    assert!(error.contains("is the object store of cluster hw-"), "{error}");
    let error = open_with(&disk, config("/data", None)).expect_err("files are away").to_string();
    assert!(error.contains("none is configured") && error.contains("object_store"), "{error}");
    // An empty directory, as an unmounted volume would appear.
    disk.create_directory(Path::new("/empty")).expect("made");
    let empty: Arc<dyn ColdTier> = Arc::new(Folder::new(Arc::new(disk.clone()), "/empty"));
    let node =
        open_with(&disk, config("/data", Some(empty))).expect("an unmounted object store should not prevent startup");
    let handle = node.handle();
    assert_eq!(runtime.block_on(read(&handle, "a", 0)), Err(Unavailable::ColdStoreUnreachable), "nothing is lost");
    let status = wait(&handle, "the reason", |status| status.failing_since_ms.is_some());
    assert!(status.last_error.expect("why").contains("correct and mounted"));
    assert!(handle.status().scrub.faults.is_empty());
    node.shutdown().expect("a clean end");
    assert_eq!(objects(&disk), before);
    assert!(!disk.files().iter().any(|(path, _)| path.starts_with("/empty")), "nothing was written there");
}

/// An older copy of the directory is restored, and the newer one's objects are in the same object store.
#[test]
fn restored_directory_leaves_newer_objects_untouched() {
    let (runtime, disk) = (runtime(), SimDisk::new(1));
    let tier = FlakyStore::new(&disk);
    let node = open(&disk, "/data", &tier).expect("opens");
    fill_and_offload(&runtime, &node.handle(), "a");
    let generation = cold_status(&node.handle()).life;
    node.shutdown().expect("a clean end");
    // Copy the directory, then keep writing to the original.
    for (path, bytes) in disk.files().into_iter().filter(|(path, _)| path.starts_with("/data")) {
        let copy = Path::new("/copy").join(path.strip_prefix("/data").expect("below it"));
        disk.create_directory(copy.parent().expect("a folder")).expect("made");
        disk.open(&copy, highwater_disk::OpenMode::CreateNew).and_then(|f| f.write_at(&bytes, 0)).expect("copied");
    }
    let node = open(&disk, "/data", &tier).expect("opens");
    runtime.block_on(fill(&node.handle(), "b"));
    wait(&node.handle(), "more to move", |status| status.moved_files >= 2);
    node.shutdown().expect("a clean end");
    let newer = objects(&disk);

    restore_marker::mark(&disk, Path::new("/copy"), &mut SplitMix::new(3)).expect("marked");
    let node = open(&disk, "/copy", &tier).expect("opens");
    let handle = node.handle();
    assert_ne!(cold_status(&handle).life, generation, "the copy has its own generation ID");
    runtime.block_on(async {
        check(&handle, "a", CHUNKS.into()).await;
        let delete = Operation::Delete { incarnation: None };
        handle.write("a".to_owned(), delete).await.expect("serves").result.expect("deleted");
        fill(&handle, "c").await;
    });
    wait(&handle, "it to move files of its own", |status| status.moved_files >= 2);
    let own = cold_status(&handle).life;
    node.shutdown().expect("a clean end");
    // The marker is consumed, and the generation ID stays.
    let node = open(&disk, "/copy", &tier).expect("opens again");
    assert_eq!(cold_status(&node.handle()).life, own);
    node.shutdown().expect("a clean end");
    let after = objects(&disk);
    assert!(newer.iter().all(|object| after.contains(object)), "every object of the newer generation is unchanged");

    let node = open(&disk, "/data", &tier).expect("the newer one opens too");
    runtime.block_on(async {
        check(&node.handle(), "a", CHUNKS.into()).await;
        check(&node.handle(), "b", CHUNKS.into()).await;
    });
    node.shutdown().expect("a clean end");
}

#[test]
fn backup_includes_offloaded_data() {
    let (runtime, disk) = (runtime(), SimDisk::new(1));
    let tier = FlakyStore::new(&disk);
    let node = open(&disk, "/data", &tier).expect("opens");
    let handle = node.handle();
    fill_and_offload(&runtime, &handle, "a");
    let plan = runtime.block_on(handle.begin_backup(false)).expect("every group serves");
    let source = Local { handle: &handle, id: &plan.id };
    copy(&plan, &source, &disk, Path::new("/backup"), None, &mut |_| {}).expect("copied");
    handle.end_backup(&plan.id);
    node.shutdown().expect("a clean end");
    let shared: Arc<dyn Disk> = Arc::new(disk.clone());
    assert_eq!(verify(&shared, Path::new("/backup"), &mut |_| {}).expect("a manifest").faults, []);
    restore(&shared, Path::new("/backup"), Path::new("/again"), false, &mut SplitMix::new(1), &mut |_| {})
        .expect("restored");
    let node = open_with(&disk, config("/again", None)).expect("it needs no object store");
    runtime.block_on(check(&node.handle(), "a", CHUNKS.into()));
    node.shutdown().expect("a clean end");
}
