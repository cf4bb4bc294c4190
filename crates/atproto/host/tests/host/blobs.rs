//! Tests when the PDS serves, expires and deletes blobs, and that blobs and refresh tokens survive power failures.

use crate::support::{self, ManualClock, Server, options, write_of};
use highwater_disk::SimDisk;
use highwater_host::blobs::{BlobError, KeepError, Kept};
use highwater_host::{Action, RecordWrite, WriteRefused};
use highwater_pds::blob::ReferenceError;
use highwater_pds::credentials::{Change, Grant, Issued, Refresh, SessionId};
use highwater_pds::{AccountId, Fact, blob};
use highwater_repo::data::{Map, Value, encode};
use highwater_repo::{Cid, Codec};

const LIFETIME: u64 = 6 * 3_600;

/// Uploads on another thread while this one drives the writer.
pub fn upload(server: &mut Server, account: AccountId, bytes: &[u8]) -> Result<Kept, KeepError> {
    let (host, bytes) = (server.host.clone(), bytes.to_vec());
    let thread = std::thread::spawn(move || {
        let mut upload = host.begin_blob(account, 1 << 20)?;
        upload.write(&bytes)?;
        host.keep_blob(upload, Some("text/plain"))
    });
    while !thread.is_finished() {
        server.worker.run_once();
        std::thread::yield_now();
    }
    thread.join().expect("no panic")
}

pub fn put_with_blob(rkey: &str, blob: &[u8]) -> RecordWrite {
    let text = |text: &str| Value::Text(text.to_owned());
    let reference = [
        ("$type", text("blob")),
        ("ref", Value::Link(Cid::of(Codec::Raw, blob))),
        ("mimeType", text("text/plain")),
        ("size", Value::Integer(blob.len() as i64)),
    ];
    let reference: Map = reference.into_iter().map(|(key, value)| (key.to_owned(), value)).collect();
    let record = [("$type", text("app.example.note")), ("picture", Value::Map(reference))];
    let record: Map = record.into_iter().map(|(key, value)| (key.to_owned(), value)).collect();
    write_of(Action::Put, rkey, Some(encode(&Value::Map(record)).into()))
}

pub fn read(server: &Server, account: AccountId, blob: &[u8]) -> Result<Option<Vec<u8>>, BlobError> {
    let Some((mut reader, ..)) = server.host.open_blob(account, &Cid::of(Codec::Raw, blob))? else { return Ok(None) };
    let mut all = Vec::new();
    while let Some(chunk) = reader.read()? {
        all.extend_from_slice(&chunk);
    }
    Ok(Some(all))
}

/// The size of the blobs' bytes in the store. No upload may have left a file.
fn stored_blob_bytes(server: &Server) -> u64 {
    let files = server.disk.files();
    assert!(files.iter().all(|(path, _)| path.components().all(|part| part.as_os_str() != "blobs")));
    let status = server.host.status();
    let blocks: u64 =
        server.host.state(|state| state.accounts.values().map(|row| row.blocks.end - row.blocks.front).sum());
    status.store.stored_bytes + status.store.unmoved_bytes - status.events_bytes - blocks
}

#[test]
fn transfer_on_a_node_that_stopped_serving_can_be_retried() {
    let mut server = Server::new(1);
    let account = server.account();
    upload(&mut server, account, b"picture").expect("kept");
    server.write(account, vec![put_with_blob("a", b"picture")]);
    let opened = server.host.open_blob(account, &Cid::of(Codec::Raw, b"picture")).expect("opened");
    let (mut reader, ..) = opened.expect("a blob");
    let mut second = server.host.begin_blob(account, 1 << 20).expect("begun");
    second.write(b"another").expect("written");
    server.worker.stop().expect("stopped");
    let kept = server.host.keep_blob(second, None);
    assert!(matches!(kept, Err(KeepError::File(BlobError::Unavailable(_)))), "{kept:?}");
    let read = reader.read();
    assert!(matches!(read, Err(BlobError::Unavailable(_))), "{read:?}");
    let reopened = server.host.open_blob(account, &Cid::of(Codec::Raw, b"picture")).err();
    assert!(matches!(reopened, Some(BlobError::Unavailable(_))), "{reopened:?}");
}

#[test]
fn blob_is_served_from_first_reference_to_last() {
    let mut server = Server::new(1);
    let account = server.account();
    let absent = server.try_write(account, vec![put_with_blob("a", b"picture")]);
    assert!(matches!(absent, Err(WriteRefused::Blob(ReferenceError::Absent { .. }))), "{absent:?}");
    upload(&mut server, account, b"picture").expect("kept");
    assert_eq!(read(&server, account, b"picture").expect("read"), None, "no record refers to it yet");
    server.write(account, vec![put_with_blob("a", b"picture"), put_with_blob("b", b"picture")]);
    assert_eq!(read(&server, account, b"picture").expect("read").as_deref(), Some(&b"picture"[..]));
    let mut server = server.crash();
    server.write(account, vec![write_of(Action::Delete, "a", None)]);
    assert!(read(&server, account, b"picture").expect("read").is_some(), "one record refers to it");
    server.write(account, vec![write_of(Action::Delete, "b", None)]);
    assert_eq!(read(&server, account, b"picture").expect("read"), None);
    let server = server.restart();
    assert_eq!(stored_blob_bytes(&server), 0);
}

#[test]
fn write_sees_pending_blob_changes() {
    let mut server = Server::new(2);
    let account = server.account();
    upload(&mut server, account, b"picture").expect("kept");
    server.write(account, vec![put_with_blob("a", b"picture")]);
    // The second write is built while the first, which removes the last reference, is not yet durable.
    let delete = server.host.write(account, support::batch(vec![write_of(Action::Delete, "a", None)]));
    let refer = server.host.write(account, support::batch(vec![put_with_blob("b", b"picture")]));
    server.settle(delete).expect("deleted");
    let refused = server.settle(refer);
    assert!(matches!(refused, Err(WriteRefused::Blob(ReferenceError::Absent { .. }))), "{refused:?}");
}

#[test]
fn only_unreferenced_blobs_expire() {
    let mut server = Server::new(3);
    let account = server.account();
    for blob in [b"one", b"two"] {
        upload(&mut server, account, blob).expect("kept");
    }
    server.write(account, vec![put_with_blob("a", b"one")]);
    let expire = |server: &mut Server| {
        let host = server.host.clone();
        let thread = std::thread::spawn(move || host.expire_blobs(host.now(), LIFETIME).expect("expired"));
        while !thread.is_finished() {
            server.worker.run_once();
        }
        thread.join().expect("no panic")
    };
    server.clock.advance(LIFETIME * 1_000 - 1);
    assert_eq!(expire(&mut server), 0);
    server.clock.advance(1);
    assert_eq!(expire(&mut server), 1);
    assert_eq!(server.host.status().blobs_expired, 1);
    let server = server.restart();
    assert_eq!(stored_blob_bytes(&server), 3);
    assert!(read(&server, account, b"one").expect("read").is_some());
}

/// Regression: a blob expired by its first upload time, just after a second upload had succeeded.
#[test]
fn repeated_upload_resets_expiry() {
    let mut server = Server::new(9);
    let account = server.account();
    upload(&mut server, account, b"one").expect("kept");
    server.clock.advance(LIFETIME * 1_000);
    let cid = Cid::of(Codec::Raw, b"one");
    let again = blob::Change::Uploaded { cid, bytes: 3, media_type: "text/plain".into(), at: server.host.now() };
    let again = server.host.fact(account, Fact::Blob(account, again));
    let host = server.host.clone();
    let expiring = std::thread::spawn(move || host.expire_blobs(host.now(), LIFETIME));
    while !expiring.is_finished() {
        server.worker.run_once();
        std::thread::yield_now();
    }
    assert_eq!(expiring.join().expect("no panic"), Ok(0));
    assert_eq!(server.settle(again), Ok(()));
    server.write(account, vec![put_with_blob("a", b"one")]);
}

#[test]
fn erasure_removes_blobs() {
    let mut server = Server::new(4);
    let account = server.account();
    upload(&mut server, account, b"picture").expect("kept");
    server.write(account, vec![put_with_blob("a", b"picture")]);
    let erased = server.host.change(account, highwater_pds::lifecycle::Change::Erase);
    server.settle(erased).expect("erased");
    assert_eq!(read(&server, account, b"picture").expect("read"), None);
    assert!(upload(&mut server, account, b"another").is_err(), "nothing is uploaded to it any more");
    let server = server.restart();
    assert_eq!(stored_blob_bytes(&server), 0);
}

/// Cuts power during uploads, references and deletions. Afterwards every referenced blob is intact, every acknowledged
/// reference exists, and there are no orphan files.
#[test]
fn referenced_blobs_survive_power_loss() {
    let (mut crashes, mut whole) = (0, 0);
    for stop in (0..400).step_by(3) {
        let mut server = Server::standalone_with(&SimDisk::new(stop), &ManualClock::new(), options());
        let account = server.account();
        server.disk.stop_at(server.disk.operations() + 1 + stop);
        let acknowledged = run_workload(&mut server, account);
        crashes += usize::from(server.disk.stopped());
        whole += usize::from(!server.disk.stopped());
        server.disk.clear_faults();
        let server = server.crash();
        let referred: Vec<Cid> = server.host.state(|state| {
            let blobs = state.blobs.get(&account).into_iter().flat_map(|blobs| blobs.0.iter());
            blobs.filter(|(_, blob)| !blob.records.is_empty()).map(|(cid, _)| *cid).collect()
        });
        let rows = server.host.state(|state| state.blobs.get(&account).map_or(0, |blobs| blobs.0.len()));
        for cid in &referred {
            let (mut reader, ..) = server.host.open_blob(account, cid).expect("its file is there").expect("public");
            while reader.read().expect("intact").is_some() {}
        }
        for blob in acknowledged {
            assert!(referred.contains(&Cid::of(Codec::Raw, &blob)), "stopped at {stop}");
        }
        assert_eq!(stored_blob_bytes(&server.restart()), 300 * rows as u64, "stopped at {stop}");
    }
    assert!(crashes > 20 && whole > 0, "{crashes} crashes, {whole} runs to the end");
}

/// Uploads, references and deletes blobs until the disk stops. Returns the blobs that acknowledged records refer to.
fn run_workload(server: &mut Server, account: AccountId) -> Vec<Vec<u8>> {
    let mut referred = Vec::new();
    for round in 0..4u8 {
        let blob = vec![round; 300];
        let Ok(_) = upload(server, account, &blob) else { return referred };
        let pending = server.host.write(account, support::batch(vec![put_with_blob(&format!("key{round}"), &blob)]));
        let Ok(_) = server.settle(pending) else { return referred };
        referred.push(blob);
        if round % 2 == 1 {
            // The deletion may or may not commit, so stop expecting the first blob.
            let gone = referred.remove(0);
            let pending = server
                .host
                .write(account, support::batch(vec![write_of(Action::Delete, &format!("key{}", gone[0]), None)]));
            let Ok(_) = server.settle(pending) else { return referred };
            let Ok(_) = upload(server, account, &gone) else { return referred };
        }
    }
    referred
}

/// If a crash lost an acknowledged rotation, the client's new token would be unknown and its old one spent.
#[test]
fn refresh_token_survives_power_loss() {
    let mut server = Server::new(5);
    let account = server.account();
    let id = SessionId([7; 16]);
    let opened = Change::SessionOpened { id, grant: Grant::Full, at: server.host.now() };
    let pending = server.host.fact(account, Fact::Credentials(account, opened));
    server.settle(pending).expect("opened");
    for generation in 1..5 {
        server.clock.advance(60_000);
        let now = server.host.now();
        let rotated = Change::SessionRotated { id, from: generation, at: now };
        let pending = server.host.fact(account, Fact::Credentials(account, rotated));
        server.settle(pending).expect("rotated");
        server = server.crash();
        let refresh =
            |generation| server.host.state(|state| state.accounts[&account].credentials.refresh(id, generation, now));
        assert_eq!(refresh(generation + 1), Ok(Refresh::Rotates));
        assert_eq!(refresh(generation), Ok(Refresh::Gave(Issued { generation: generation + 1, at: now })));
    }
}
