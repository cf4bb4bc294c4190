//! Fuzz targets: one function per decoder, called with arbitrary bytes.
//!
//! # Purpose
//! A decoder may reject its input; it must not panic, loop, or allocate more than its input is long. Each function here is
//! one libFuzzer target (`cargo xtask fuzz NAME`) and runs over the kept
//! corpus, and over cut and flipped versions of it, as a test.
//!
//! # Modules
//! - `cluster`: peer messages, cluster metadata and spools
//! - `folders`: targets that corrupt a directory and then open it
//! - `outbox`: a database's outbox
//! - `repositories`: AT Protocol repository data from other servers
//! - `residence`: a store driven by operations taken from the input. The other targets are in this file
//!
//! # Invariants
//! A function returns for every input.
//!
//! # Must not depend on
//! Anything that reads the real disk or a socket.

use bytes::Bytes;
use highwater_base::{Digest, GroupId, Millis, OwnerId};
use highwater_client::headers::Headers;
use highwater_client::{WriteKind, classify};
use highwater_consensus::{Base, Entry, HardState, Message};
use highwater_consumer::{Follower, Frame, Input};
use highwater_disk::{Disk as _, OpenMode, SimDisk};
use highwater_node::backup::{BackupPlan, Manifest, Source};
use highwater_node::data_dir::clock_jump::ClockJump;
use highwater_node::data_dir::cluster_file::ClusterFile;
use highwater_node::data_dir::restore_marker::{DirectoryIdentity, Mark};
use highwater_repo::key::{Curve, SigningKey};
use highwater_sqlite::batch::{Sink, StreamReader};
use highwater_sqlite::engine::{decode_checksum_cache, decode_delta};
use highwater_sqlite::meta::{Meta, MetaFile};
use highwater_sqlite::record::Decoder;
use highwater_store::{Options as StoreOptions, Store};
use highwater_stream::{Command, Machine, Options as StreamOptions};
use highwater_wal::{Log, Options as WalOptions};
use std::io;
use std::path::{Component, Path};
use std::sync::Arc;

mod capture;
mod cluster;
mod folders;
mod outbox;
mod repositories;
mod residence;

pub use capture::{files_catalog, sqlite_btree, sqlite_capture, sqlite_history};
pub use cluster::{
    cluster_topology, node_member, peer_frames, peer_hello, peer_packet, queue_checkpoint, queue_record,
};
pub use folders::{sqlite_folder, store_folder, wal_folder};
pub use outbox::sqlite_outbox;
pub use repositories::{repo_archive, repo_commit, repo_data, repo_json, repo_node};
pub use residence::store_residence;

/// An in-memory disk with one file that holds these bytes.
fn disk_with(path: &str, data: &[u8]) -> SimDisk {
    let disk = SimDisk::new(0);
    let path = Path::new(path);
    disk.create_directory(path.parent().expect("the file lies in a directory")).expect("memory takes it");
    let file = disk.open(path, OpenMode::Create).expect("memory takes it");
    file.write_at(data, 0).expect("memory takes it");
    disk
}

/// A WAL whose newest segment holds these bytes. It opens, is rejected, or reports which owners are corrupt.
pub fn wal_segment(data: &[u8]) {
    let disk = disk_with("/wal/0000000000000001.segment", data);
    let options = WalOptions { segment_bytes: 64 << 10, log_bytes_max: 1 << 20, ..WalOptions::default() };
    if let Ok((_, recovered)) = Log::open(Arc::new(disk), Path::new("/wal"), options) {
        drop(recovered.replay(|_| true, |_| Ok::<(), ()>(())));
    }
}

/// A backup's manifest. No accepted path leaves the backup directory.
pub fn backup_manifest(data: &[u8]) {
    if let Ok(manifest) = Manifest::decode(Bytes::copy_from_slice(data), Path::new("/backup/manifest")) {
        let leads_out =
            |path: &str| path.starts_with('/') || path.split('/').any(|part| part == ".." || part.is_empty());
        assert!(!manifest.files.iter().any(|file| leads_out(&file.path)), "a path leads out of the backup");
        assert_eq!(manifest.encode(), data, "one manifest has one spelling");
    }
}

/// A store's index file.
pub fn store_index(data: &[u8]) {
    let disk = disk_with("/store/index-0000000000000001", data);
    let owner = OwnerId::group(GroupId(0));
    drop(Store::open(Arc::new(disk), Path::new("/store"), owner, StoreOptions::default()));
}

/// The stub file of an offloaded data file.
pub fn store_marker(data: &[u8]) {
    if let Some(again) = highwater_store::cold::reencode_marker(data, OwnerId(7), 3) {
        assert_eq!(again, data, "one marker has one spelling");
    }
}

/// A proposed command.
pub fn stream_command(data: &[u8]) {
    if let Ok(command) = Command::decode(Bytes::copy_from_slice(data)) {
        let mut machine = Machine::new(StreamOptions::default());
        drop(machine.apply(&command));
        assert_eq!(Command::decode(command.encode().into()).as_ref(), Ok(&command), "a command reads back");
    }
}

/// A stream's stored state, and its group's metadata.
pub fn stream_state(data: &[u8]) {
    let data = Bytes::copy_from_slice(data);
    for key in [1 << 52, 1 << 63] {
        drop(Machine::load(StreamOptions::default(), Bytes::new(), vec![(key, data.clone())]));
        let _admitted = Machine::new(StreamOptions::default()).admit(key, data.clone());
        drop(highwater_stream::links(key, &data));
    }
    drop(Machine::load(StreamOptions::default(), data, Vec::new()));
}

/// A control command, a stored record of each kind, and a credential from a request.
pub fn control_records(data: &[u8]) {
    let record = Bytes::copy_from_slice(data);
    if let Ok(command) = highwater_control::Command::decode(record.clone()) {
        let mut machine = highwater_control::Machine::new();
        drop(machine.apply(&command));
        let again = highwater_control::Command::decode(command.encode().into());
        assert_eq!(again.as_ref(), Ok(&command), "a command reads back");
    }
    for kind in 1..4u64 {
        drop(highwater_control::Machine::load(vec![(kind << 60 | 7, record.clone())]));
    }
    if let Some(credential) = std::str::from_utf8(data).ok().and_then(highwater_control::Credential::parse) {
        assert_eq!(credential.reveal().as_bytes(), data, "a credential has one spelling");
    }
}

/// A firehose message: decoded alone, and passed to a consumer that has the account's key and fetches the same bytes as its repository.
pub fn consumer_frame(data: &[u8]) {
    let message = Bytes::copy_from_slice(data);
    let (mut follower, now) = (Follower::default(), Millis(1_700_000_000_000));
    let secret = SigningKey::from_secret(Curve::K256, &[7; 32]).expect("a secret");
    let frame = Frame::decode(message.clone());
    drop(follower.step(now, Input::Message(message.clone())));
    if let Some(did) = frame.ok().and_then(|frame| frame.did().cloned()) {
        drop(follower.step(now, Input::Key { did: did.clone(), key: Some(secret.public()) }));
        drop(follower.step(now, Input::Repo { did, archive: Some(message) }));
    }
}

/// Raft entries, state and messages.
pub fn consensus_records(data: &[u8]) {
    let record = Bytes::copy_from_slice(data);
    drop(Entry::decode(1, record.clone()));
    let _hard_state = HardState::decode(record.clone());
    drop(Base::decode(record.clone()));
    drop(Message::decode(record));
}

/// A database's commit log.
pub fn commit_record(data: &[u8]) {
    let mut decoder = Decoder::checking();
    let mut rest = data;
    while let Ok(Some(_)) = decoder.next(&mut rest) {}
}

/// The body of a version 3 chunk, in a record whose checksums are correct. Applying it twice gives the same pages.
pub fn commit_ranges(data: &[u8]) {
    use highwater_sqlite::record::{Event, Header, VERSION_RANGES};
    let Some((pages, body)) = data.split_first() else { return };
    let page_count = 1 + u32::from(pages % 4);
    let mut header = Header { lsn: 1, synced: 0, page_size: 512, pages_after: page_count, page_count }.encode();
    header[4..6].copy_from_slice(&VERSION_RANGES.to_le_bytes());
    let numbers = [page_count, body.len() as u32].into_iter().chain(1..=page_count).flat_map(u32::to_le_bytes);
    let chunk = Vec::from_iter(numbers.chain(body.iter().copied()));
    let record = [with_crc32c(&header[..44]), with_crc32c(&chunk)].concat();
    let apply = |before: &[u8]| {
        let mut previous = |number: u32, page: &mut [u8]| {
            page.copy_from_slice(&before[(number as usize - 1) * 512..][..512]);
            Ok(())
        };
        let mut decoder = Decoder::new().expect("a decoder");
        let mut rest = record.as_slice();
        decoder.next_onto(&mut rest, &mut previous).expect("a valid header");
        match decoder.next_onto(&mut rest, &mut previous) {
            Ok(Some(Event::Pages { images, .. })) => Some(images.to_vec()),
            _ => None,
        }
    };
    if let Some(after) = apply(&[7; 4 * 512]) {
        assert_eq!(apply(&after), Some(after));
    }
}

/// The payload of a compressed batch whose checksums are correct.
pub fn compressed_batch(data: &[u8]) {
    use highwater_sqlite::batch::{Batch, VERSION_COMPRESSED, encode_data_header};
    if data.is_empty() {
        return;
    }
    let mut header = encode_data_header(1, 1, 0, data);
    header[8..10].copy_from_slice(&VERSION_COMPRESSED.to_le_bytes());
    drop(Batch::decode(&[&with_crc32c(&header[..44]), data].concat().into()));
}

fn with_crc32c(bytes: &[u8]) -> Vec<u8> {
    [bytes, &crc32c::crc32c(bytes).to_le_bytes()].concat()
}

/// A database's state file: both slots, and the body of one slot without its checksum.
pub fn sqlite_meta(data: &[u8]) {
    let disk = disk_with("/d/meta", data);
    let file = disk.open(Path::new("/d/meta"), OpenMode::Write).expect("just written");
    drop(MetaFile::open(file));
    if let Ok(meta) = Meta::decode(Bytes::copy_from_slice(data)) {
        assert_eq!(Meta::decode(meta.encode().into()), Ok(meta), "a slot reads back");
    }
}

/// A position token, as a cookie holds it.
pub fn sqlite_position(data: &[u8]) {
    use highwater_sqlite::handover::Position;
    if let Some(position) = Position::parse(&String::from_utf8_lossy(data)) {
        assert_eq!(Position::parse(&position.to_string()), Some(position), "a token reads back");
    }
}

/// A database snapshot's manifest, as it is and with a correct CRC.
pub fn sqlite_snapshot(data: &[u8]) {
    use highwater_sqlite::batch::manifest::{MANIFEST_BYTES, Manifest};
    drop(Manifest::decode(data));
    for length in [MANIFEST_BYTES, data.len()] {
        let body = &data[..data.len().min(length.saturating_sub(4))];
        if let Ok(manifest) = Manifest::decode(&[body, &crc32c::crc32c(body).to_le_bytes()].concat()) {
            assert_eq!(Manifest::decode(&manifest.encode()).ok(), Some(manifest));
        }
    }
}

/// An index, a chunk of pages, and a database's stream or manifest as the server reads it to list or branch it.
pub fn sqlite_chunks(data: &[u8]) {
    use highwater_base::{Digest, Offset};
    use highwater_sqlite::batch::{Until, chunks};
    if let Ok(entries) = chunks::decode_index(Bytes::copy_from_slice(data)) {
        assert_eq!(chunks::encode_index(&entries), data, "an index has one encoding");
    }
    let chunk = chunks::Chunk { content: Digest([0; 32]), id: chunks::chunk_id(data), stored_bytes: 0 };
    assert_eq!(chunk.unpack(data, 1_024), None, "no pages have that hash");

    let read = |at: Offset, length: u64| {
        let rest = data.get(at.0 as usize..).unwrap_or_default();
        Ok(Bytes::copy_from_slice(&rest[..rest.len().min(length as usize)]))
    };
    let next = Offset(data.len() as u64);
    let stored = highwater_sqlite::catalog::Stored { retained: Offset(0), next, manifest: Some(data), read: &read };
    for until in [Until::END, Until::commit(1), Until::commit(7)] {
        drop(stored.branch_start(until));
        drop(stored.branch_manifest(until.lsn));
    }
}

/// A set-aside database that is stored as a delta.
pub fn sqlite_delta(data: &[u8]) {
    let open = |bytes: &[u8]| {
        disk_with("/fuzz/file", bytes).open(Path::new("/fuzz/file"), OpenMode::Read).expect("it was written")
    };
    drop(decode_delta(&*open(b"the base"), &*open(data), &mut |_, _| Ok(())));
}

/// A database's page checksum cache, as it is and with a correct CRC.
pub fn sqlite_checksums(data: &[u8]) {
    let (header, entries) = data.split_at(data.len().min(22));
    drop(decode_checksum_cache(data, header));
    let mut sealed = [data, &crc32fast::hash(data).to_le_bytes()].concat();
    assert_eq!(decode_checksum_cache(&sealed, header).map(|all| all.len()), Some(entries.len() / 4));
    sealed[data.len() / 2] ^= 1;
    assert_eq!(decode_checksum_cache(&sealed, header), None);
}

/// A `-wal` or `-journal` file that stock SQLite left behind. Applying it twice gives the same database.
pub fn sqlite_wal(data: &[u8]) {
    use highwater_disk::{Disk as _, OpenMode, SimDisk};
    let disk = SimDisk::new(1);
    let create = |path: &str| disk.open(std::path::Path::new(path), OpenMode::Create).expect("a simulated file");
    let (wal, database) = (create("/wal"), create("/database"));
    wal.write_at(data, 0).expect("a simulated write");
    // The header gives the size of the database, which the simulated disk would allocate.
    let is_small = data.get(16..19) == Some(&[0; 3]);
    let apply = || {
        if is_small {
            highwater_sqlite::journal_format::roll_back(&*wal, &*database).ok()?;
        }
        highwater_sqlite::wal_format::checkpoint(&*wal, &*database).ok()?;
        Some(disk.files())
    };
    assert_eq!(apply(), apply());
    let path = highwater_sqlite::journal_format::super_journal(&*wal).expect("a simulated read");
    assert!(path.is_none_or(|path| path.len() < data.len()));
    assert!(highwater_sqlite::journal_format::free_leaves(data, 1 << 16).iter().all(|leaf| *leaf <= 1 << 16));
}

/// The root, a snapshot object, the names of objects, and the URL of a database in a bucket.
pub fn bucket_objects(data: &[u8]) {
    highwater_bucket::fuzz(data);
    std::hint::black_box(highwater_client::redact::redacted(&String::from_utf8_lossy(data)));
}

/// An off-site object's frame, a manifest, a restore point's name, a credentials file, and a database's `rejoined`.
pub fn offsite_objects(data: &[u8]) {
    highwater_node::offsite::fuzz(data);
    std::hint::black_box(highwater_server::object_store::profile::connection_field(
        &String::from_utf8_lossy(data),
        "a",
    ));
    if let Some(keys) = highwater_server::object_store::profile::parse(&String::from_utf8_lossy(data), "default") {
        assert!(![keys.key_id, keys.secret_key, keys.token.unwrap_or_default()].concat().contains(char::is_control));
    }
    let framed = [b"HWREJOIN\x01\x00", data].concat();
    for bytes in [data, &[&framed[..], blake3::hash(&framed).as_bytes()].concat()] {
        std::hint::black_box(highwater_sqlite::rejoin::decode_earlier(bytes));
    }
}

/// A backup's `pds.files`. No accepted path leaves the PDS directory.
pub fn backup_pds_files(data: &[u8]) {
    struct Listing(Bytes);
    impl Source for Listing {
        fn read(&self, _: &str, offset: u64, _: u64) -> Result<Bytes, String> {
            Ok(self.0.slice(offset as usize..))
        }
        fn digest(&self, _: &str) -> Result<Digest, String> {
            Ok(Digest::of(&self.0))
        }
    }
    let (id, cluster_id, absent, files) = Default::default();
    let mut plan = BackupPlan { id, cluster_id, node: 1, groups: 1, began_ms: 0, absent, may_lack_jobs: false, files };
    let listed = highwater_node::backup::pds::extend(&mut plan, &Listing(Bytes::copy_from_slice(data)));
    assert!(listed.is_ok() || plan.files.is_empty());
    for path in plan.files.iter().map(|file| Path::new(&file.path)) {
        assert!(path.starts_with("pds") && path.components().all(|part| matches!(part, Component::Normal(_))));
    }
}

/// A node's cluster file, as it is and with the digest that it should have.
pub fn node_cluster_file(data: &[u8]) {
    for digest in [&[][..], blake3::hash(data).as_bytes()] {
        let disk = disk_with("/data/cluster", &[data, digest].concat());
        if let Ok(Some(cluster)) = ClusterFile::read(&disk, Path::new("/data")) {
            cluster.write(&disk, Path::new("/data")).expect("memory takes it");
            let again = ClusterFile::read(&disk, Path::new("/data"));
            assert_eq!(again.ok().flatten(), Some(cluster), "a cluster file reads back");
        }
    }
}

/// A small file of the data directory, as it is and with the digest that it should have.
pub fn node_restored(data: &[u8]) {
    for digest in [&[][..], blake3::hash(data).as_bytes()] {
        let disk = disk_with("/data/restored", &[data, digest].concat());
        drop(Mark::read(&disk, Path::new("/data")));
        let disk = disk_with("/data/place", &[data, digest].concat());
        drop(DirectoryIdentity::check(&disk, Path::new("/data")));
        let disk = disk_with("/data/clock-jump", &[data, digest].concat());
        drop(ClockJump::read(&disk, Path::new("/data")));
    }
}

/// A database's stream: claims and batches.
pub fn stream_batches(data: &[u8]) {
    struct NullSink;
    impl Sink for NullSink {
        fn record_bytes(&mut self, _: &[u8]) -> io::Result<()> {
            Ok(())
        }
        fn void(&mut self) {}
        fn committed(&mut self, _: u64) -> io::Result<()> {
            Ok(())
        }
    }
    drop(StreamReader::new().push(&Bytes::copy_from_slice(data), &mut NullSink));
}

/// A request: its target in the first line, header fields in the others.
pub fn http_request(data: &[u8]) {
    let mut lines = data.split(|byte| *byte == b'\n');
    let target = String::from_utf8_lossy(lines.next().unwrap_or_default());
    let field = |line: &[u8]| {
        let colon = line.iter().position(|byte| *byte == b':')?;
        Some((String::from_utf8_lossy(&line[..colon]).into_owned(), line[colon + 1..].trim_ascii_start().to_vec()))
    };
    let fields: Vec<(String, Vec<u8>)> = lines.filter_map(field).collect();
    let fields: Vec<(&str, &[u8])> = fields.iter().map(|(name, value)| (name.as_str(), value.as_slice())).collect();
    highwater_http::parse_anything(&target, &fields);
    for (_, value) in fields {
        highwater_http::parse_undone_header(&String::from_utf8_lossy(value));
    }
}

/// An SQS request: a line with its action, a line with its `Authorization` header, and its body.
pub fn sqs_request(data: &[u8]) {
    let mut parts = data.splitn(3, |byte| *byte == b'\n');
    let action = String::from_utf8_lossy(parts.next().unwrap_or_default());
    let authorization = parts.next().unwrap_or_default();
    highwater_http::parse_sqs_request(&action, authorization, parts.next().unwrap_or_default());
}

/// The body of an append to a JSON stream: the array that a read returns is valid JSON, and parses to the same messages.
pub fn http_json(data: &[u8]) {
    if let Some(array) = highwater_http::json_anything(data) {
        assert!(serde_json::from_slice::<Vec<serde::de::IgnoredAny>>(&array).is_ok(), "others read what is stored");
        assert_eq!(highwater_http::json_anything(&array).as_ref(), Some(&array), "stored messages are stored alike");
    }
}

/// An HTTP response: a status in the first two bytes, header lines, an empty line and a body.
pub fn client_answer(data: &[u8]) {
    let Some((status, rest)) = data.split_first_chunk::<2>() else { return };
    let text = String::from_utf8_lossy(rest);
    if let Ok(nodes) = text.parse::<highwater_client::Nodes>() {
        assert_eq!(nodes.to_string().parse(), Ok(nodes));
    }
    let (head, body) = text.split_once("\n\n").unwrap_or((&text, ""));
    let headers = Headers::new(head.lines().filter_map(|line| line.split_once(':')).map(|(n, v)| (n.to_owned(), v)));
    for kind in [WriteKind::Keyed, WriteKind::Keyless, WriteKind::Create, WriteKind::Delete] {
        drop(classify(kind, u16::from_le_bytes(*status) % 600, &headers, body.as_bytes()));
    }
}

/// A PDS log record, applied to a PDS with one account; and each kind of stored PDS object.
pub fn pds_records(data: &[u8]) {
    highwater_pds::State::default().private.load(highwater_pds::AccountId(1), Bytes::copy_from_slice(data)).ok();
    let data = Bytes::copy_from_slice(data);
    if let Ok(record) = highwater_pds::Record::decode(data.clone()) {
        let mut state = highwater_pds::State::default();
        let row = Bytes::from_static(include_bytes!("../../crates/atproto/pds/golden/row-1.bin"));
        state.load_row(row).expect("a golden file is a row");
        if state.apply(&record).is_ok() {
            pds_state(state);
        }
    }
    if let Ok(state) = highwater_pds::State::decode_rest(data.clone()) {
        assert_eq!(state.encode_rest(), data, "what is stored has one spelling");
    }
    let mut state = highwater_pds::State::default();
    if state.load_row(data.clone()).is_ok() {
        pds_state(state);
    }
    std::hint::black_box(highwater_pds::State::default().load_blobs(highwater_pds::AccountId(1), data)).ok();
}

/// A decoded value survives a round trip, and accepts any cursor.
fn pds_state(mut state: highwater_pds::State) {
    for cursor in [0, 1, 1 << 40, u64::MAX] {
        std::hint::black_box(highwater_pds::cursor::start(Some(cursor), &state.events, &state.sequence));
    }
    let rows: Vec<Bytes> = state.accounts.values().map(pds_row).collect();
    let mut again = highwater_pds::State::decode_rest(state.encode_rest()).expect("what is stored reads back");
    for row in &rows {
        again.load_row(row.clone()).expect("a row reads back");
    }
    assert!(again.accounts.values().map(pds_row).eq(rows));
    drop(state.take_changed());
}

fn pds_row(account: &highwater_pds::Account) -> Bytes {
    let mut out = highwater_base::codec::Writer::new();
    account.encode(&mut out);
    out.into_vec().into()
}

/// Each stored value of a relay loads, and keeps its fault when it is stored again.
fn pds_relay(data: &[u8]) {
    use highwater_pds::record::{Entry, Fact, Record};
    use highwater_pds::relay::health::Health;
    use highwater_pds::values::ServerValue;
    const URL: &str = "https://relay.test";
    let store = |state: &mut highwater_pds::State, value| {
        let record = Record { at: state.newest, entries: vec![Entry::Fact(Fact::ServerValue(value))] };
        state.apply(&record).expect("any value can be stored");
    };
    let kinds = ["", "-cursor", "-future", "-exempt", "-stall", "-audit", "-erasures"];
    let names = kinds.map(|kind| format!("once.relay{kind}.{URL}"));
    for name in names.into_iter().chain([format!("relay.{URL}"), format!("once.relay-lacks.{URL}#1")]) {
        let mut state = highwater_pds::State::default();
        let value = ServerValue { name, bytes: Bytes::copy_from_slice(data), expires: None };
        store(&mut state, value);
        let health = Health::load(&state, URL);
        for value in health.unstored_values(&state, URL) {
            store(&mut state, value);
        }
        assert!(health.unstored_values(&state, URL).is_empty(), "what is stored reads back");
        assert_eq!(Health::load(&state, URL).fault(), health.fault());
    }
}

/// A restore marker, a relay's stored state, a subscriber's cursor, and host names from requests and settings.
pub fn pds_texts(data: &[u8]) {
    pds_relay(data);
    if let Ok(marker) = highwater_pds::restore::Marker::parse(data) {
        let again = highwater_pds::restore::Marker::parse(marker.to_string().as_bytes());
        assert_eq!(again, Ok(marker), "a marker reads back");
    }
    let Ok(text) = std::str::from_utf8(data) else { return };
    std::hint::black_box(highwater_pds::cursor::parse(text)).ok();
    for zone in ["pds.example", "localhost:2583", text] {
        let Ok(zone) = zone.parse::<highwater_pds::names::Zone>() else { continue };
        assert_eq!(zone.to_string().parse(), Ok(zone.clone()), "a zone reads back");
        drop((zone.did_at(text), zone.handle_at(text), zone.handle(text)));
    }
}

#[cfg(test)]
mod tests;

/// A session or service-auth token.
pub fn xrpc_token(data: &[u8]) {
    std::hint::black_box(highwater_xrpc::jose::fuzz_token(data));
}

/// A query, the input of a method that writes, or messages of a subscriber.
pub fn xrpc_request(data: &[u8]) {
    std::hint::black_box(highwater_xrpc::fuzz::fuzz_request(data));
}

/// A key file, and an encrypted secret.
pub fn host_secret(data: &[u8]) {
    use highwater_host::SecretCipher as _;
    use highwater_host::key_file::KeyFile;
    const KEY: &[u8] = include_bytes!("../corpus/host_secret/key");
    let key = KeyFile::parse(data).or_else(|| KeyFile::parse(KEY));
    std::hint::black_box(key.and_then(|key| key.open(data)));
}

/// The small files of a PDS directory. An accepted one encodes to the same bytes.
pub fn host_files(data: &[u8]) {
    use highwater_host::{backup, layout, witness};
    // The fields of an index file follow its length, magic and version.
    std::hint::black_box(data.get(14..).map(highwater_host::is_index_header));
    let bytes = Bytes::copy_from_slice(data);
    if let Ok(key) = layout::decode_layout(&bytes) {
        // The file of layout 1 differs only in its version and checksum.
        let encoded = layout::encode_layout(key);
        assert_eq!(encoded[10..encoded.len() - 4], data[10..data.len() - 4]);
    }
    if let Ok(floor) = layout::decode_floor(&bytes) {
        assert_eq!(layout::encode_floor(floor), data);
    }
    if let Ok(note) = backup::decode_note(&bytes) {
        assert_eq!(backup::encode_note(&note), data);
    }
    if let Ok(witness) = witness::decode_witness(&bytes) {
        assert_eq!(witness::encode_witness(&witness), data);
    }
}
