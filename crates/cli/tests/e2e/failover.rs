//! Tests failover to additional node addresses. One server that moves to another port simulates two nodes of a cluster.

use crate::content::stock;
use crate::fixture::{ProcessOutput, Server, folder, free_port, highwater, highwater_with, program, text, wait_for};
use crate::pds::base;
use crate::session::{Session, bound, uri};
use std::fs::{self, File};

fn spare_node() -> (u16, String) {
    let port = free_port();
    (port, format!("http://127.0.0.1:{port}"))
}

fn move_to(server: &mut Server, port: u16) {
    server.kill();
    server.port = port;
    server.restart();
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn commands_fail_over_and_tail_continues() {
    let folder = folder();
    let mut server = Server::start(folder.path());
    let (first, url, (port, nodes)) = (base(&server), &server.url("app/log"), spare_node());
    highwater(["stream", "create", url]).ok();
    highwater_with(["stream", "append", url], b"one ").ok();
    let seen = folder.path().join("seen");
    let mut command = program(env!("CARGO_BIN_EXE_highwater"));
    command.args(["stream", "tail", url, "--offset", "0"]).env("HIGHWATER_NODES", &nodes);
    let mut tail = command.stdout(File::create(&seen).expect("created")).spawn().expect("started");
    wait_for("the first append", || fs::read(&seen).ok().filter(|seen| seen == b"one "));
    move_to(&mut server, port);
    highwater_with(["stream", "append", url, "--close", "--nodes", &nodes], b"two").ok();
    wait_for("the second append", || fs::read(&seen).ok().filter(|seen| seen == b"one two"));
    assert!(tail.wait().expect("it ends").success());
    let created = highwater(["plan", "create", "small", "--url", &first, "--nodes", &nodes]);
    created.ok();
    assert!(created.stderr.contains(&format!("{nodes} in place of {first}")), "{}", created.stderr);
    highwater(["stream", "head", url, "--nodes", "second"]).fails(2, &["\"second\" is not a node address"]);
    ProcessOutput::of(command.env("HIGHWATER_NODES", "second"), b"").fails(2, &["HIGHWATER_NODES"]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_database_remembers_its_nodes_and_skips_another_cluster() {
    let (folder, elsewhere) = (folder(), folder());
    let (mut server, foreign) = (Server::start(folder.path()), Server::start(elsewhere.path()));
    let (url, (port, node)) = (&server.url("app/db"), spare_node());
    let file = &bound(folder.path(), url);
    let mut session = Session::python();
    session.open("main", ":memory:").expect("it opens");
    let options = serde_json::json!({ "nodes": [base(&foreign), node] });
    assert_eq!(session.value(&format!("SELECT highwater_bind('{}', '{url}', '{options}')", text(file))), "already");
    highwater(["db", "bind", text(file), url]).ok();

    let mut session = Session::on(file);
    session.all(&["CREATE TABLE t (n)", "INSERT INTO t VALUES (1)"]);
    session.synced(file);
    move_to(&mut server, port);
    session.all(&["INSERT INTO t VALUES (2)"]);
    session.synced(file);
    session.finish();

    let copy = &folder.path().join("copy.db");
    highwater(["db", "restore", url, text(copy), "--nodes", &node]).ok();
    assert_eq!(stock(copy, "SELECT n FROM t"), "1\n2\n");
    highwater(["db", "verify", text(copy), url]).ok();
    let list = folder.path().join("copy.db-highwater/nodes");
    assert_eq!(fs::read_to_string(&list).expect("remembered"), format!("{node}\n"));
    fs::write(&list, "second").expect("written");
    highwater(["db", "push", text(copy)]).fails(1, &["copy.db-highwater/nodes", "not a node address"]);

    highwater(["db", "bind", text(copy), url, "--nodes", ""]).ok();
    let mut session = Session::start(crate::session::PYTHON, "sqlite3", &[("HIGHWATER_NODES", &node)]);
    session.open("main", &uri(copy)).expect("it opens");
    session.all(&["INSERT INTO t VALUES (3)"]);
    session.synced(copy);
}
