//! The PDS in a backup of the whole server, and its scrub.

use super::{Account, base, create, newest, operate};
use crate::fixture::{Server, copy_folder, folder, highwater, text, wait_for};
use std::fs;
use std::path::{Path, PathBuf};

/// An account with a record and a blob, and the blob's path in a data directory.
fn populate(server: &Server) -> (Account, PathBuf) {
    let account = create(server, &[]);
    account.write(server, "kept", "kept");
    let (_, uploaded) = account.call(server, "com.atproto.repo.uploadBlob", &"blob".into());
    (account, Path::new("pds/blobs/1").join(uploaded["blob"]["ref"]["$link"].as_str().expect("a CID")))
}

fn corrupt(path: &Path) {
    let bytes = fs::read(path).expect("exists");
    fs::write(path, vec![b'x'; bytes.len()]).expect("written");
}

#[test]
fn every_restore_method_raises_sequence_numbers() {
    let folder = folder();
    let [online, offline, separate] = ["online", "offline", "separate"].map(|name| folder.path().join(name));
    let mut server = Server::start(folder.path());
    let (account, blob) = populate(&server);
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
        assert!(newest(&server) > lost + 1_000_000 && server.data.join(&blob).is_file(), "{then}");
    }
    corrupt(&online.join(&blob));
    highwater(["backup", "verify", text(&online)]).fails(4, &[text(&blob)]);
}

#[test]
fn scrub_and_backup_report_corruption() {
    let folder = folder();
    let mut server = Server::start(folder.path());
    let (_, blob) = populate(&server);
    operate(&server, &["backup", text(&folder.path().join("checkpoint"))]);
    server.terminate();
    let files = [blob, "pds/store/data-00000001".into()];
    files.iter().for_each(|file| corrupt(&server.data.join(file)));
    server.restart();
    wait_for("a scrub", || server.log().contains("pds_scrub_ended").then_some(()));
    let listed = operate(&server, &["status"])["scrub"]["listed"].to_string();
    assert!(files.iter().all(|file| listed.contains(text(file))), "{listed}");
    highwater(["backup", &base(&server), text(&folder.path().join("backup"))]).fails(4, &["pds: blob"]);
}
