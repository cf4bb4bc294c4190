//! Tests mistakes and repeated commands while a cluster is set up.

use crate::cluster::get;
use crate::fixture::{ProcessOutput, Server, folder, free_port, text, wait_for};
use crate::lab::Lab;
use crate::tcp_proxy::{self, Verdict};
use std::fs;

fn address() -> String {
    format!("127.0.0.1:{}", free_port())
}

fn problems(url: &str) -> String {
    get(&format!("{url}/v1/admin/problems"))
}

#[test]
fn join_and_drain_can_be_repeated() {
    let folder = folder();
    let lab = Lab::start(folder.path());
    let (mut old, peer) = (Server::new(folder.path()), address());
    let join = |data: &std::path::Path| lab.run(1, &["cluster", "join", "--peer-address", &peer, "--data", text(data)]);

    fs::create_dir(&old.data).expect("created");
    let refused = ProcessOutput::of(Server::command(&old.data, old.port).args(["--behind-proxy", "127.0.0.1"]), b"");
    refused.fails(2, &["no API keys"]);
    assert_eq!(join(&old.data).ok(), join(&old.data).ok());

    join(&folder.path().join("new")).ok();
    old.launch();
    wait_for("the first directory to be fenced", || old.log().contains("was replaced").then_some(()));

    for _ in 0..2 {
        assert_eq!(lab.run(1, &["cluster", "drain", "4", "--json"]).json()["nodes"][3]["state"], "removed");
    }
}

#[test]
fn unreachable_new_node_is_named() {
    let folder = folder();
    let lab = Lab::with(folder.path(), &["--nodes", "2"], &[]);
    let mut new = Server::new(folder.path());
    let port = free_port();
    let firewall = tcp_proxy::start::<()>(port, |(), _| Verdict::Close, |(), _| Verdict::Close);
    let [peer, listen] = [firewall, port].map(|port| format!("127.0.0.1:{port}"));
    lab.run(1, &["cluster", "join", "--peer-address", &peer, "--peer-listen", &listen, "--data", text(&new.data)]).ok();
    new.launch();
    wait_for("the problem", || problems(lab.url(1)).contains("node 3 does not hear node 1").then_some(()));
}
