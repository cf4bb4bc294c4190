//! Tests the PDS's part of a whole-server backup and restore, and that a scrub (the background integrity check) finds
//! corrupt PDS data.

use super::{Account, base, create, newest, operate};
use crate::fixture::{Server, copy_folder, disk_folder, highwater, text, wait_for};
use std::fs;
use std::path::Path;

/// An account with a record and a blob.
fn populate(server: &Server) -> Account {
    let account = create(server, &[]);
    account.write(server, "kept", "kept");
    assert_eq!(account.call(server, "com.atproto.repo.uploadBlob", &"blob".into()).0, 200);
    account
}

const DATA_FILE: &str = "pds/store/data-00000001";

fn corrupt(path: &Path) {
    let bytes = fs::read(path).expect("exists");
    fs::write(path, vec![b'x'; bytes.len()]).expect("written");
}

#[test]
#[first_tier(RelaysAreNotified)]
fn every_restore_method_raises_sequence_numbers() {
    let folder = disk_folder();
    let [online, offline, separate] = ["online", "offline", "separate"].map(|name| folder.path().join(name));
    let mut server = Server::start(folder.path());
    let account = populate(&server);
    assert_eq!(highwater(["backup", &base(&server), text(&online), "--json"]).json()["pds_included"], 1);
    account.write(&server, "kept", "separate");
    operate(&server, &["backup", text(&separate)]);
    account.write(&server, "kept", "only in the log");
    server.kill();
    let taken =
        highwater(["backup", "--data", text(&server.data), text(&offline), "--since", text(&online), "--json"]).json();
    assert_eq!(taken["pds_included"], 1);
    server.restart();
    account.write(&server, "kept", "lost");
    let lost = newest(&server);

    let pds = server.data.join("pds");
    for (backup, then, expected) in [
        (&online, "", "kept"),
        (&offline, "", "only in the log"),
        (&online, "pds restore", "separate"),
        (&online, "copy by hand", "separate"),
    ] {
        server.kill();
        fs::remove_dir_all(&server.data).expect("removed");
        highwater(["restore", text(backup), "--data", text(&server.data)]).ok();
        if then == "pds restore" {
            highwater(["pds", "restore", text(&separate), "--data", text(&server.data)]).ok();
        } else if then == "copy by hand" {
            fs::remove_dir_all(&pds).expect("removed");
            copy_folder(&separate, &pds);
        }
        server.restart();
        assert_eq!(account.note(&server, "kept").as_deref(), Some(expected), "{then}");
        assert!(newest(&server) > lost + 1_000_000, "{then}");
        server.kill();
        assert_eq!(highwater(["pds", "verify", text(&server.data), "--json"]).json()["blobs"], 1, "{then}");
        server.restart();
    }
    corrupt(&online.join(DATA_FILE));
    highwater(["backup", "verify", text(&online)]).fails(4, &[DATA_FILE]);
}

#[test]
fn scrub_and_backup_report_corruption() {
    let folder = disk_folder();
    let mut server = Server::start(folder.path());
    populate(&server);
    operate(&server, &["backup", text(&folder.path().join("checkpoint"))]);
    server.terminate();
    corrupt(&server.data.join(DATA_FILE));
    server.restart();
    wait_for("a scrub", || server.log().contains("scrub_ended").then_some(()));
    let listed = operate(&server, &["status"])["scrub"]["listed"].to_string();
    assert!(listed.contains(DATA_FILE), "{listed}");
    highwater(["backup", &base(&server), text(&folder.path().join("backup"))]).fails(4, &["pds: blob"]);
}
