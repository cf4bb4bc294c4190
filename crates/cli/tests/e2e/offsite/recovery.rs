//! Rehearsals, damaged backups, single items and sequences of restores.

use super::{Bucket, append, append_and_wait, notes, status};
use crate::fixture::{ProcessOutput, Server, copy_folder, folder, highwater, highwater_with, text, wait_for};
use crate::lab::Lab;
use crate::operations::{cluster, join, peer};
use crate::pds::{base, create, newest, operate};
use std::fs;
use std::net::TcpListener;
use std::path::{Path, PathBuf};

/// The sizes and paths of all files below a folder, the largest last.
pub(super) fn files(folder: &Path) -> Vec<(u64, PathBuf)> {
    let mut found = Vec::new();
    for path in
        fs::read_dir(folder).expect("the test's files exist").map(|entry| entry.expect("the test's files exist").path())
    {
        found.extend(if path.is_dir() {
            files(&path)
        } else {
            vec![(path.metadata().expect("the test's files exist").len(), path)]
        });
    }
    found.sort();
    found
}

pub fn flip_bit_in_largest(folder: &Path) {
    let (length, path) = files(folder).pop().expect("the test's files exist");
    let mut bytes = fs::read(&path).expect("the test's files exist");
    bytes[length as usize / 2] ^= 1;
    fs::write(path, bytes).expect("the test's files exist");
}

fn write_large(url: &str, bytes: usize) {
    highwater(["stream", "create", "logs/large", "--url", url]).ok();
    highwater_with(["stream", "append", "logs/large", "--url", url], &vec![b'x'; bytes]).ok();
}

fn has_problem(server: &Server, code: &str) -> bool {
    status(&base(server))["details"].as_array().is_some_and(|all| all.iter().any(|problem| problem["code"] == code))
}

#[test]
#[first_tier(RestoresAreComplete)]
fn a_rehearsal_with_the_settings_of_production_changes_nothing_outside() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let outside = TcpListener::bind("127.0.0.1:0").unwrap();
    outside.set_nonblocking(true).unwrap();
    let outside_url = format!("http://{}", outside.local_addr().unwrap());
    let mut server = bucket.server(folder.path(), "100ms");
    let url = base(&server);
    let account = create(&server, &[]);
    highwater(["subscription", "create", "hook", "--pattern", "notes/*", "--webhook", &outside_url, "--url", &url])
        .ok();
    server.terminate();
    let before = files(&bucket.folder);
    let witness = bucket.folder.join("witness");
    let more = [
        "--pds-relays",
        &outside_url,
        "--pds-check-on-boot",
        "true",
        "--object-store",
        &bucket.url,
        "--pds-witness-path",
        text(&witness),
    ];
    server.options.extend(more.map(str::to_owned));
    server.options.push("--rehearsal".to_owned());
    server.restart();
    assert!(has_problem(&server, "rehearsal"));
    server.terminate();
    server.options.pop();
    bucket.replace(&mut server, &["--rehearsal"]);
    server.kill();
    server.restart();
    assert!(has_problem(&server, "rehearsal"));
    append(&url, "one");
    account.write(&server, "note", "rehearsed");
    wait_for("the relay's turn", || server.log().contains("relay_unreachable").then_some(()));
    let hook = || highwater(["subscription", "list", "--json", "--url", &url]).ok();
    wait_for("the webhook's turn", || hook().contains("rehearsal").then_some(()));
    highwater(["cluster", "init", "--peer-address", "127.0.0.1", "--url", &url]).fails(1, &["rehearsal"]);
    highwater(["backup", "take-over", "--url", &url]).fails(1, &["is a rehearsal", "without `--rehearsal`"]);
    server.terminate();
    assert!(outside.accept().is_err());
    assert_eq!(files(&bucket.folder), before);
}

#[test]
fn no_backup_of_a_rehearsal_becomes_a_point_of_production() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let mut server = bucket.server(folder.path(), "1h");
    append(&base(&server), "real");
    server.terminate();
    let before = files(&bucket.folder);
    bucket.replace(&mut server, &["--rehearsal"]);
    append(&base(&server), " test");
    bucket.run(&["backup", &base(&server)], &[]).fails(2, &["nothing was uploaded", "rehearsal"]);
    let directory = folder.path().join("backup");
    highwater(["backup", &base(&server), text(&directory)]).fails(0, &["backup of a rehearsal"]);
    server.terminate();
    bucket.run(&["backup", "--data", text(&server.data)], &[]).fails(2, &["rehearsal"]);

    // Nor by way of a directory, even once the mark is removed.
    fs::remove_dir_all(&server.data).unwrap();
    assert_eq!(
        highwater(["restore", text(&directory), "--data", text(&server.data), "--json"]).json()["rehearsal"],
        true
    );
    server.restart();
    assert!(has_problem(&server, "rehearsal"));
    assert_eq!(notes(&server), "real test");
    server.terminate();
    fs::remove_file(server.data.join("rehearsal")).unwrap();
    ProcessOutput::of(Server::command(&server.data, 0).args(&server.options), b"").fails(2, &["another cluster"]);
    assert_eq!(files(&bucket.folder), before);
}

#[test]
fn a_pds_from_a_rehearsal_makes_any_server_a_rehearsal() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let mut server = bucket.server(folder.path(), "1h");
    let account = create(&server, &[]);
    account.write(&server, "note", "real");
    let [real, of_pds, whole, stopped, production] =
        ["real", "of-pds", "whole", "stopped", "production"].map(|name| folder.path().join(name));
    operate(&server, &["backup", text(&real)]);
    server.terminate();
    let before = files(&bucket.folder);
    fs::rename(&server.data, &production).unwrap();
    bucket.run(&["restore", "--data", text(&server.data)], &["--rehearsal"]).ok();
    server.restart();
    account.write(&server, "note", "test");
    operate(&server, &["backup", text(&of_pds)]);
    highwater(["backup", &base(&server), text(&whole)]).ok();
    server.terminate();
    fs::rename(&server.data, &stopped).unwrap();
    fs::rename(&production, &server.data).unwrap();

    let pds = server.data.join("pds");
    for (source, is_by_hand) in
        [(&of_pds, true), (&of_pds, false), (&whole.join("pds"), false), (&stopped.join("pds"), false)]
    {
        fs::remove_dir_all(&pds).unwrap();
        if is_by_hand {
            copy_folder(source, &pds);
        } else {
            highwater(["pds", "restore", text(source), "--data", text(&server.data)]).fails(0, &["is now a rehearsal"]);
        }
        server.restart();
        assert!(has_problem(&server, "rehearsal"), "{source:?}");
        assert_eq!(account.note(&server, "note").as_deref(), Some("test"));
        server.terminate();
        assert_eq!(files(&bucket.folder), before, "{source:?}");
    }
    // The mark leaves with the test writes.
    fs::remove_dir_all(&pds).unwrap();
    highwater(["pds", "restore", text(&real), "--data", text(&server.data)]).ok();
    server.restart();
    assert!(!has_problem(&server, "rehearsal"));
}

#[test]
fn a_cluster_without_a_pds_has_whole_backups_after_a_replacement_and_a_recovery() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let lab = Lab::with(folder.path(), &[], &["--pds-enabled", "false"]);
    append(lab.url(1), "one ");
    lab.act("wipe", 1);
    lab.act("start", 1);
    highwater(["health", lab.url(1), "--wait", "40"]).ok();
    lab.healthy();
    highwater(["backup", lab.url(1), text(&folder.path().join("of-replacement"))]).ok();
    // Some of these have their only replica on a node that is lost.
    for spool in ["a", "b", "c"] {
        lab.run(1, &["spool", "create", spool, "--replicas", "1", "--sync", "0"]).ok();
    }
    lab.healthy();
    highwater(["lab", "down", "--dir", text(&lab.dir)]).ok();
    let mut server = Server::new(folder.path());
    server.data = lab.data(3);
    let recovered = highwater(["cluster", "recover", "--accept-loss", "--json", "--data", text(&server.data)]).json();
    assert!(recovered["pds_elsewhere"].is_null());
    server.options =
        [&bucket.flags("100ms")[..], &["--pds-enabled", "false"]].concat().into_iter().map(str::to_owned).collect();
    server.restart();
    append_and_wait(&base(&server), "two");
    highwater(["backup", &base(&server), text(&folder.path().join("backup"))]).ok();
    server.kill();
    bucket.replace(&mut server, &[]);
    assert_eq!(notes(&server), "one two");
}

/// Regression: the backup exited with 6, and its point was partial, so a restore needed `--except-damaged`.
#[test]
fn cluster_without_a_pds_has_a_whole_backup_through_any_node() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let lab = Lab::with(folder.path(), &[], &["--groups", "1", "--pds-enabled", "false"]);
    append(lab.url(1), "one");
    bucket.run(&["backup", lab.url(2)], &[]).ok();
    drop(lab);
    let mut server = Server::new(folder.path());
    bucket.run(&["restore", "--data", text(&server.data)], &[]).ok();
    server.restart();
    assert_eq!(notes(&server), "one");
}

/// A PDS that was disabled before its server became a cluster keeps its accounts on that node alone.
#[test]
fn backup_through_another_node_says_that_it_lacks_a_disabled_pds() {
    let folder = folder();
    let mut first = Server::start(folder.path());
    create(&first, &[]);
    first.terminate();
    first.options = ["--pds-enabled", "false"].map(str::to_owned).into();
    first.restart();
    cluster(&first, &["init", "--peer-address", &peer()]);
    let mut second = crate::operations::server(folder.path(), "second");
    second.options.clone_from(&first.options);
    let second = join(&first, second, &[]);
    let back_up = |server, name| highwater(["backup", &base(server), text(&folder.path().join(name)), "--json"]);
    back_up(&second, "lacking").fails(6, &["PDS accounts are NOT in this backup"]);
    assert_eq!(back_up(&first, "whole").json()["pds_included"], 1);
}

#[test]
fn a_spool_that_is_down_makes_a_backup_incomplete_only_if_it_has_a_queue() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let lab = Lab::with(folder.path(), &[], &bucket.flags("200ms"));
    let create = |spool| {
        lab.run(1, &["spool", "create", spool, "--replicas", "1", "--sync", "0"]).ok();
        wait_for("a primary", || lab.run(1, &["spool", "show", spool, "--json"]).json()["primary"].as_u64())
    };
    let (of_unused, of_used) = (create("unused"), create("used"));
    assert_ne!(of_unused, of_used);
    let survivor = lab.url(6 - of_unused - of_used);
    lab.run(1, &["queue", "create", "jobs", "--spool", "used"]).ok();
    append_and_wait(survivor, "one ");
    lab.act("kill", of_unused);
    append_and_wait(survivor, "two");
    let mut server = Server::new(folder.path());
    bucket.run(&["restore", "--data", text(&server.data)], &[]).ok();
    let manual = folder.path().join("manual");
    highwater(["backup", survivor, text(&manual)]).ok();

    lab.act("start", of_unused);
    lab.healthy();
    lab.act("kill", of_used);
    wait_for("a partial point", || bucket.run(&["backup", "list"], &[]).ok().contains("partial").then_some(()));
    highwater(["backup", survivor, text(&folder.path().join("refused"))]).fails(5, &["no backup was taken"]);
    drop(lab);
    for is_manual in [false, true] {
        if is_manual {
            server.kill();
            fs::remove_dir_all(&server.data).unwrap();
            highwater(["restore", text(&manual), "--data", text(&server.data)]).ok();
        }
        server.restart();
        assert_eq!(notes(&server), "one two");
        highwater(["queue", "create", "first", "--spool", "unused", "--url", &base(&server)]).ok();
        highwater(["queue", "send", "first", "job", "--url", &base(&server)]).ok();
    }
}

#[test]
fn damage_in_either_format_costs_only_the_streams_that_are_named() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let mut server = bucket.server(folder.path(), "1h");
    let url = base(&server);
    write_large(&url, 3 << 20);
    highwater(["stream", "fork", "logs/large", "logs/fork", "--url", &url]).ok();
    append(&url, "one");
    let directory = folder.path().join("backup");
    highwater(["backup", &url, text(&directory)]).ok();
    server.terminate();
    for backup in [&bucket.folder, &directory] {
        flip_bit_in_largest(backup);
        fs::remove_dir_all(&server.data).unwrap();
        let restore = |flags: &[&str]| {
            highwater([&["restore", text(backup), "--offsite-key-file", text(&bucket.key)], flags].concat())
        };
        let file = backup.with_extension("txt");
        restore(&["--stream", "logs/fork", "--to", text(&file)]).fails(4, &["inherits from logs/large"]);
        restore(&["--stream", "notes/one", "--to", text(&file)]).ok();
        assert_eq!(fs::read(file).unwrap(), b"one");
        let start = backup.with_extension("start");
        restore(&["--stream", "logs/large", "--to", text(&start), "--except-damaged"]).fails(6, &["the copy ends at"]);
        let start = fs::read(start).unwrap();
        // The damage is in the middle, and costs at most one range of 1 MiB.
        assert!(
            (900 << 10..3 << 19).contains(&start.len()) && start.iter().all(|byte| *byte == b'x'),
            "{}",
            start.len()
        );
        assert!(restore(&["--data", text(&server.data)]).stderr.contains("--except-damaged"));
        let restored = restore(&["--data", text(&server.data), "--except-damaged"]);
        assert!(!restored.fails(6, &["stream logs/large: offsets", "stream logs/fork"]).contains("notes/one"));
        server.options.clear();
        server.restart();
        assert_eq!(notes(&server), "one");
        server.kill();
    }
}

#[test]
fn one_item_is_restored_into_a_running_server() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let mut server = bucket.server(folder.path(), "1h");
    let url = base(&server);
    let run = |words: &[&str]| highwater([words, &["--url", &url]].concat());
    let [original, copy, lines] = ["app.db", "copy.db", "jobs.json"].map(|name| folder.path().join(name));
    rusqlite::Connection::open(&original).unwrap().execute_batch("CREATE TABLE t AS SELECT 7 AS n").unwrap();
    run(&["db", "bind", text(&original), "apps/shop"]).ok();
    highwater(["db", "push", text(&original)]).ok();
    run(&["queue", "create", "jobs"]).ok();
    run(&["queue", "send", "jobs", "first"]).ok();
    run(&["queue", "send", "jobs", "later", "--delay-seconds", "3600"]).ok();
    append(&url, "one");
    run(&["stream", "fork", "notes/one", "notes/fork"]).ok();
    server.terminate();
    server.options.clear();
    server.restart();
    let restore = |flags: &[&str]| bucket.run(&["restore", "--url", &url], flags);
    restore(&["--stream", "notes/none", "--into", "notes/back"]).fails(3, &["not in this backup"]);
    restore(&["--queue", "jobs", "--into", "back"]).fails(2, &["add --point"]);
    let listed = highwater(["backup", "list", &format!("file://{}", text(&bucket.folder)), "--json"]).json();
    let point = listed["points"].as_array().unwrap().last().unwrap()["id"].as_str().unwrap();
    for repeated in [0, 1] {
        restore(&["--stream", "notes/fork", "--into", "notes/back"]).ok();
        assert_eq!(
            restore(&["--queue", "jobs", "--into", "back", "--point", point]).json()["duplicates"],
            2 * repeated
        );
    }
    assert_eq!(run(&["stream", "read", "notes/back"]).ok(), "one");
    let stats = &run(&["queue", "show", "back", "--json"]).json()["stats"];
    assert_eq!([&stats["ready"], &stats["delayed"]], [1, 1]);
    restore(&["--queue", "jobs", "--to", text(&lines)]).ok();
    assert!(fs::read_to_string(lines).unwrap().contains(r#""body":"first""#));
    restore(&["--database", "apps/shop", "--to", text(&original)]).fails(1, &["exists"]);
    assert_ne!(restore(&["--database", "apps/shop", "--into", "apps/shop"]).status, 0);
    restore(&["--database", "apps/shop", "--into", "apps/back"]).ok();
    run(&["db", "restore", "--detached", "apps/back", text(&copy)]).ok();
    assert_eq!(rusqlite::Connection::open(copy).unwrap().query_row("SELECT n FROM t", [], |row| row.get(0)), Ok(7));
}

#[test]
fn any_sequence_of_restores_raises_the_firehose_and_lets_databases_rejoin() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let mut server = bucket.server(folder.path(), "1h");
    let databases = folder.path().join("databases");
    fs::create_dir(&databases).unwrap();
    for name in ["a", "b"] {
        rusqlite::Connection::open(databases.join(name)).unwrap().execute_batch("CREATE TABLE t (n)").unwrap();
        highwater(["db", "bind", text(&databases.join(name)), &server.url(&format!("apps/{name}"))]).ok();
    }
    highwater(["db", "push", text(&databases)]).ok();
    create(&server, &[]).write(&server, "note", "kept");
    let mut numbers = vec![newest(&server)];
    server.terminate();
    let mut original = Server::new(&databases);
    original.data = folder.path().join("original");
    copy_folder(&server.data, &original.data);
    let mut points = Vec::new();
    // The newest twice, the first, a later one again, and the newest. One restore passes without a rejoin.
    for (index, rejoins) in [(None, false), (None, true), (Some(0), true), (Some(2), true), (None, true)] {
        let listed = bucket.run(&["backup", "list"], &[]).json();
        points
            .push(format!("--point={}", listed["points"].as_array().unwrap().last().unwrap()["id"].as_str().unwrap()));
        bucket.replace(&mut server, index.map(|index: usize| points[index].as_str()).as_slice());
        if rejoins {
            highwater(["db", "rejoin", text(&databases), "--timeout-s", "20"]).ok();
            highwater(["db", "verify", text(&databases.join("b")), &server.url("apps/b")]).ok();
        }
        numbers.push(newest(&server));
        assert!(!has_problem(&server, "offsite_shared"));
        server.terminate();
    }
    assert!(numbers.is_sorted_by(|one, next| one < next), "{numbers:?}");
    original.options = server.options.clone();
    original.port = server.port;
    original.restart();
    wait_for("the report", || has_problem(&original, "offsite_shared").then_some(()));
    assert!(status(&base(&original))["details"].to_string().contains("highwater backup take-over --help"));
}

#[test]
fn a_restore_offloads_and_a_new_server_is_refused_before_it_writes() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let mut server = bucket.server(folder.path(), "1h");
    write_large(&base(&server), 17 << 20);
    server.terminate();
    let [cold, new] = ["cold", "new"].map(|name| folder.path().join(name));
    let flags =
        [&*format!("--object-store=file://{}", cold.display()), "--object-store-local-bytes=0"].map(str::to_owned);
    for is_down in [true, false] {
        fs::remove_dir_all(&server.data).unwrap();
        let restored = bucket.run(&["restore", "--data", text(&server.data)], &[&flags[0], &flags[1]]);
        assert_eq!((restored.status, restored.stderr.contains("stay on the disk")), (0, is_down));
        fs::create_dir_all(&cold).unwrap();
    }
    assert!(files(&server.data.join("store")).pop().unwrap().0 < 2 << 20);
    server.options = flags.to_vec();
    server.restart();
    assert_eq!(highwater(["stream", "read", &server.url("logs/large")]).ok().len(), 17 << 20);
    ProcessOutput::of(Server::command(&new, 0).args(flags), b"").fails(1, &["is the object store of cluster"]);
    assert!(!new.join("cluster").exists());
}

#[test]
fn a_cluster_is_repaired_without_its_bucket_and_uploads_its_last_writes() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let lab = Lab::with(folder.path(), &[], &bucket.flags("1h"));
    let away = folder.path().join("away");
    fs::rename(&bucket.folder, &away).unwrap();
    lab.act("wipe", 3);
    lab.act("start", 3);
    highwater(["health", lab.url(3), "--wait", "40"]).ok();
    fs::rename(&away, &bucket.folder).unwrap();
    lab.run(1, &["queue", "create", "jobs"]).ok();
    lab.run(1, &["queue", "send", "jobs", "first"]).ok();
    append(lab.url(1), "last");
    highwater(["lab", "down", "--dir", text(&lab.dir)]).ok();
    for (kind, name, expected) in [("--stream", "notes/one", "last"), ("--queue", "jobs", "first")] {
        let file = folder.path().join(expected);
        bucket.run(&["restore"], &[kind, name, "--to", text(&file)]).ok();
        assert!(fs::read_to_string(file).unwrap().contains(expected));
    }
}

#[test]
fn a_restart_neither_reads_nor_uploads_old_data() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let mut server = bucket.server(folder.path(), "100ms");
    let url = base(&server);
    write_large(&url, 1 << 20);
    server.terminate();
    flip_bit_in_largest(&server.data.join("store"));
    server.restart();
    append_and_wait(&url, "one");
    assert!(status(&url)["offsite"]["uploaded_bytes"].as_u64().unwrap() < 256 << 10);
    bucket.run(&["backup", "verify"], &[]).ok();
}

/// The bucket keeps whatever it has for a key and an offset, so no service may use those twice.
#[test]
fn a_restore_equals_the_server_after_its_objects_were_replaced() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let mut server = bucket.server(folder.path(), "1h");
    let url = base(&server);
    let run = |words: &[&str]| highwater([words, &["--url", &url]].concat());
    let account = create(&server, &[]);
    run(&["spool", "create", "other", "--replicas", "1", "--sync", "0"]).ok();
    let contents = |server: &Server| {
        (notes(server), account.note(server, "note"), run(&["queue", "browse", "jobs", "--json"]).json())
    };
    let mut expected = None;
    for letter in ["a", "b", "c"] {
        if expected.is_some() {
            server.restart();
            run(&["stream", "delete", "notes/one", "--yes"]).ok();
            run(&["queue", if letter == "b" { "purge" } else { "delete" }, "jobs", "--yes"]).ok();
        }
        append(&url, letter);
        run(&["queue", "create", "jobs"]).ok();
        for spool in ["other", "default"] {
            run(&["queue", "send", "jobs", letter]).ok();
            run(&["queue", "move", "jobs", spool]).ok();
            wait_for("the move", || (run(&["queue", "show", "jobs", "--json"]).json()["spool"] == spool).then_some(()));
        }
        let mut length = 300_000;
        wait_for("a compaction", || {
            length += 1;
            account.write(&server, "note", &letter.repeat(length));
            let metrics = crate::cluster::get(&format!("{url}/metrics"));
            metrics
                .lines()
                .find(|line| line.starts_with("highwater_pds_compactions") && !line.ends_with(" 0"))
                .map(drop)
        });
        expected = Some(contents(&server));
        server.terminate();
    }
    bucket.run(&["backup", "verify"], &[]).ok();
    bucket.replace(&mut server, &[]);
    assert!(Some(contents(&server)) == expected);
}

#[test]
fn a_backup_of_an_old_directory_does_not_become_the_point_that_a_restore_takes() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let mut server = bucket.server(folder.path(), "1h");
    let [old, target] = ["old", "target"].map(|name| folder.path().join(name));
    append(&base(&server), "old;");
    server.terminate();
    copy_folder(&server.data, &old);
    server.restart();
    append(&base(&server), "new;");
    server.terminate();
    bucket.run(&["backup", "--data", text(&old)], &[]).fails(0, &["writes that this backup lacks"]);
    bucket.run(&["restore", "--stream", "notes/one", "--to", text(&target)], &[]).fails(0, &["--point"]);
    assert_eq!(fs::read_to_string(&target).expect("restored"), "old;new;");

    let current = bucket.run(&["backup", "--data", text(&server.data)], &[]);
    assert!(current.status == 0 && !current.stderr.contains("lacks"), "{}", current.stderr);
    bucket.replace(&mut server, &[]);
    assert_eq!(notes(&server), "old;new;");
}

#[test]
fn items_that_an_older_index_hides_are_named_as_damaged() {
    let folder = folder();
    let bucket = Bucket::new(folder.path());
    let mut server = bucket.server(folder.path(), "1h");
    let url = base(&server);
    let run = |words: &[&str]| highwater([words, &["--url", &url]].concat());
    run(&["queue", "create", "first"]).ok();
    server.terminate();
    let before = files(&bucket.folder);
    server.options = bucket.flags("100ms").map(str::to_owned).into();
    server.restart();
    run(&["queue", "create", "jobs"]).ok();
    append_and_wait(&url, "two");
    // The send below rewrites the spool's index, but not that of the control group, which lists the queue.
    let lost = Vec::from_iter(files(&bucket.folder).into_iter().filter(|file| !before.contains(file)));
    run(&["queue", "send", "jobs", "job"]).ok();
    append_and_wait(&url, "three");
    server.kill();
    for (_, path) in lost.iter().filter(|(_, path)| path.parent().unwrap().ends_with("packs")) {
        fs::remove_file(path).unwrap();
    }
    let [data, file] = ["restored", "jobs.json"].map(|name| folder.path().join(name));
    bucket.run(&["restore", "--except-damaged"], &["--data", text(&data)]).fails(6, &["queue jobs: its messages"]);
    bucket
        .run(&["restore", "--except-damaged"], &["--queue", "jobs", "--to", text(&file)])
        .fails(4, &["damage hides it"]);
}

#[test]
fn a_corrupt_earlier_backup_does_not_spoil_the_next() {
    let folder = folder();
    let server = Server::start(folder.path());
    write_large(&base(&server), 1 << 20);
    let [first, second] = ["first", "second"].map(|name| folder.path().join(name));
    highwater(["backup", &base(&server), text(&first)]).ok();
    flip_bit_in_largest(&first);
    highwater(["backup", &base(&server), text(&second), "--since", text(&first)]).fails(0, &["--since may be corrupt"]);
    highwater(["backup", "verify", text(&second)]).ok();
}
