//! Tests the upgrade of a PDS directory from layout (format version) 1. It must lose no data and send no firehose
//! event, wherever the power is cut.

use crate::blobs::{put_with_blob, read, upload};
use crate::support::{DATA, ManualClock, Server, exists, join, open_node, options, record, try_open_standalone};
use bytes::Bytes;
use highwater_base::OwnerId;
use highwater_disk::{Disk, SimDisk, create_directory_durably};
use highwater_host::files;
use highwater_host::layout::Paths;
use highwater_host::partition::Command;
use highwater_pds::AccountId;
use highwater_repo::{Cid, Codec};
use highwater_wal::{Frame, Log, Rollback};
use std::convert::Infallible;
use std::path::Path;
use std::sync::Arc;

/// A directory of layout 1, and the events that it has sent.
struct Legacy {
    disk: SimDisk,
    account: AccountId,
    frames: Vec<Bytes>,
}

/// One blob fits into a log entry, and the other does not.
fn blobs() -> [Vec<u8>; 2] {
    [b"small".to_vec(), (0..70_000u32).map(|n| (n % 251) as u8).collect()]
}

fn open_log(disk: &SimDisk) -> (Log, highwater_wal::Recovered) {
    let log = Paths::new(Path::new(DATA)).log();
    let options = highwater_wal::Options { identity_new: Some(1), ..options().log };
    Log::open_anchored(Arc::new(disk.clone()), &log, options, &log.with_extension("anchor"), Rollback::Accept)
        .expect("opened")
}

/// Builds a directory of layout 1: its WAL records have no log entry header, and its blobs are files.
fn legacy() -> Legacy {
    let mut server = Server::standalone(1);
    let account = server.account();
    server.put(account, "note", "kept");
    for (number, blob) in blobs().iter().enumerate() {
        upload(&mut server, account, blob).expect("kept");
        server.write(account, vec![put_with_blob(&format!("blob{number}"), blob)]);
    }
    let frames = server.frames();
    drop((server.worker, server.host));
    let header = Command::Record.entry(&[]).len();
    let mut records = Vec::new();
    let (_log, recovered) = open_log(&server.disk);
    let replayed = recovered.replay(
        |_| true,
        |frame| {
            // Select the PDS records, by the command's tag and the record's version.
            if frame.kind == 2 && frame.payload.get(header - 1..header + 2) == Some(&[0, 1, 0]) {
                let position = records.len() as u64 + 1;
                records.push(Frame { owner: OwnerId::PDS, kind: 1, position, payload: frame.payload.slice(header..) });
            }
            Ok::<_, Infallible>(())
        },
    );
    assert!(replayed.is_ok() && records.len() == 6, "{} records", records.len());

    let disk = SimDisk::new(2);
    let paths = Paths::new(Path::new(DATA));
    create_directory_durably(&disk, &paths.blobs_of(account)).expect("created");
    files::replace(&disk, &paths.layout(), include_bytes!("../../golden/layout-1.bin")).expect("written");
    for blob in blobs() {
        files::replace(&disk, &paths.blob(account, &Cid::of(Codec::Raw, &blob)), &blob).expect("written");
    }
    let (mut log, _) = open_log(&disk);
    log.append(&records).expect("appended");
    log.sync().expect("synced");
    drop(log);
    disk.power_loss();
    Legacy { disk, account, frames }
}

fn check(mut server: Server, legacy: &Legacy) {
    assert_eq!((server.boot.frames, &server.boot.restored, server.frames()), (0, &None, legacy.frames.clone()));
    assert_eq!(server.text(legacy.account, "note"), Some(record("kept")));
    server.worker.run_once();
    for blob in blobs() {
        assert!(!exists(&server.disk, &server.host.paths().blob(legacy.account, &Cid::of(Codec::Raw, &blob))));
        assert!(read(&server, legacy.account, &blob).expect("read") == Some(blob));
    }
    server.put(legacy.account, "after", "the migration");
    assert_eq!(server.crash().frames().len(), legacy.frames.len() + 1);
}

#[test]
fn migration_survives_a_power_cut_at_every_operation() {
    let legacy = legacy();
    let clock = ManualClock::new();
    let intact = legacy.disk.fork(0);
    let first = intact.operations();
    let mut server = Server::standalone_with(&intact, &clock, options());
    server.worker.run_once();
    let last = intact.operations();
    check(server, &legacy);
    for stop in first..last {
        let disk = legacy.disk.fork(stop);
        disk.stop_at(stop);
        if let Ok(mut server) = try_open_standalone(&disk, &clock, options(), stop) {
            server.worker.run_once();
        }
        disk.power_loss();
        check(
            try_open_standalone(&disk, &clock, options(), stop + 1)
                .unwrap_or_else(|error| panic!("stop {stop}: {error}")),
            &legacy,
        );
    }
}

#[test]
fn a_download_continues_when_its_blob_is_imported() {
    let legacy = legacy();
    let mut server = Server::standalone_with(&legacy.disk, &ManualClock::new(), options());
    let [_, blob] = blobs();
    let cid = Cid::of(Codec::Raw, &blob);
    let (mut reader, ..) = server.host.open_blob(legacy.account, &cid).expect("opened").expect("public");
    let first = reader.read().expect("read").expect("a chunk");
    let file = server.host.paths().blob(legacy.account, &cid);
    assert!(exists(&server.disk, &file));
    server.worker.run_once();
    assert!(!exists(&server.disk, &file));
    let second = reader.read().expect("read").expect("a chunk");
    assert!([first, second].concat() == blob);
}

/// Cuts power during the upgrade when the PDS runs on a storage node, whose WAL is outside the PDS directory.
#[test]
fn migration_on_a_node_survives_a_power_cut_at_every_operation() {
    let legacy = legacy();
    let clock = ManualClock::new();
    for cut in 0.. {
        let disk = legacy.disk.fork(cut);
        let node = open_node(&disk);
        disk.stop_at(disk.operations() + cut);
        if let Ok(Some((_, mut worker, _))) = join(&node, &disk, &clock) {
            worker.run_once();
        }
        let was_cut = disk.stopped();
        drop(node);
        disk.clear_faults();
        disk.power_loss();
        let node = open_node(&disk);
        let (host, worker, boot) =
            join(&node, &disk, &clock).unwrap_or_else(|error| panic!("cut {cut}: {error}")).expect("it leads");
        let server = Server { disk: disk.clone(), clock: clock.clone(), host, worker: worker.into(), boot };
        assert_eq!((server.boot.frames, server.frames()), (0, legacy.frames.clone()), "cut {cut}");
        assert!(
            blobs().into_iter().all(|blob| read(&server, legacy.account, &blob).expect("read") == Some(blob)),
            "cut {cut}"
        );
        assert!(!disk.exists(&server.host.paths().log()).expect("looked"), "cut {cut}");
        if !was_cut {
            return assert!(cut > 40, "{cut}");
        }
    }
}
