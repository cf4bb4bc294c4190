//! Tests clusters that form from `serve --peers`.

use crate::cluster::{get, send};
use crate::fixture::{
    ProcessOutput, Server, copy_folder, folder, free_port, highwater, program, text, wait_for, wait_for_ok,
};
use crate::pds::base;
use std::fs;
use std::path::Path;

/// Six machines, which start when a test says so.
struct Site {
    nodes: Vec<Server>,
    addresses: Vec<String>,
    key: String,
    has_pds: bool,
    folder: tempfile::TempDir,
}

impl Site {
    fn new() -> Self {
        let folder = folder();
        let key = highwater(["key", "generate"]).ok();
        fs::write(folder.path().join("key"), &key).expect("written");
        fs::write(folder.path().join("secret"), [7; 32]).expect("written");
        let mut nodes = Vec::from_iter((0..6).map(|_| Server::new(folder.path())));
        for (index, node) in nodes.iter_mut().enumerate() {
            node.data = folder.path().join(index.to_string());
        }
        let mut addresses = Vec::from_iter((0..6).map(|_| format!("127.0.0.1:{}", free_port())));
        addresses.sort();
        Self { nodes, addresses, key: key.trim().to_owned(), has_pds: true, folder }
    }

    fn start(&mut self, index: usize, peers: &[usize]) {
        let peers = Vec::from_iter(peers.iter().map(|peer| self.addresses[*peer].as_str())).join(",");
        let folder = text(self.folder.path());
        self.nodes[index].options = vec![
            "--groups=2".to_owned(),
            format!("--pds-enabled={}", self.has_pds),
            format!("--peers={peers}"),
            format!("--peer-address={}", self.addresses[index]),
            format!("--cluster-secret-file={folder}/secret"),
            format!("--admin-key-file={folder}/key"),
        ];
        self.nodes[index].launch();
        wait_for("the liveness probe", || ureq::get(format!("{}/healthz", base(&self.nodes[index]))).call().ok());
    }

    fn readiness(&self, index: usize) -> String {
        get(&format!("{}/readyz", base(&self.nodes[index])))
    }

    fn await_reason(&self, index: usize, words: &str) {
        wait_for(words, || self.readiness(index).contains(words).then_some(()));
    }

    fn await_ready(&self, indexes: &[usize]) {
        wait_for("readiness", || indexes.iter().all(|index| self.readiness(*index).starts_with("ready")).then_some(()));
    }

    fn run(&self, index: usize, arguments: &[&str]) -> ProcessOutput {
        let mut command = program(env!("CARGO_BIN_EXE_highwater"));
        command.args(arguments).env("HIGHWATER_URL", base(&self.nodes[index])).env("HIGHWATER_TOKEN", &self.key);
        ProcessOutput::of(&mut command, b"")
    }

    fn read(&self, index: usize) -> String {
        send("GET", &self.nodes[index].url("a/b"), &self.key, "").body_mut().read_to_string().expect("a body")
    }

    /// Forms a cluster of the first three machines, whose stream `a/b` holds "kept".
    fn formed() -> Self {
        Self::formed_with_pds(true)
    }

    fn formed_with_pds(has_pds: bool) -> Self {
        let mut site = Self { has_pds, ..Self::new() };
        THREE.iter().for_each(|index| site.start(*index, THREE));
        site.await_ready(THREE);
        wait_for("the stream", || {
            send("PUT", &site.nodes[0].url("a/b"), &site.key, "kept").status().is_success().then_some(())
        });
        site
    }

    fn append(&self, index: usize, body: &str) {
        let mut command = program(env!("CARGO_BIN_EXE_highwater"));
        command.args(["stream", "append", &self.nodes[index].url("a/b")]).env("HIGHWATER_TOKEN", &self.key);
        ProcessOutput::of(&mut command, body.as_bytes()).ok();
    }

    fn await_data(&self, index: usize, data: &str) {
        wait_for(data, || (self.read(index) == data).then_some(()));
    }

    fn await_status(&self, index: usize, words: &str) {
        wait_for(words, || {
            String::from_utf8_lossy(&self.run(index, &["cluster", "status"]).stdout).contains(words).then_some(())
        });
    }

    /// Gives the machine three places on what a snapshot of this one's volume would hold.
    fn clone_volume(&mut self, index: usize) {
        self.nodes[index].kill();
        copy_folder(&self.nodes[index].data, &self.nodes[index + 3].data);
        highwater(["mark-restored", "--moved", "--data", text(&self.nodes[index + 3].data)]).ok();
        self.nodes[index].launch();
        wait_for("the original", || ureq::get(format!("{}/readyz", base(&self.nodes[index]))).call().ok());
    }

    /// Kills a node and exchanges its data directory with a spare, which is empty at first.
    fn swap_volume(&mut self, index: usize) {
        self.nodes[index].kill();
        let data = &self.nodes[index].data;
        let [spare, temporary] = ["spare", "moving"].map(|name| data.with_extension(name));
        fs::create_dir_all(&spare).expect("created");
        for (from, to) in [(data, &temporary), (&spare, data), (&temporary, &spare)] {
            fs::rename(from, to).expect("renamed");
        }
    }
}

const THREE: &[usize] = &[0, 1, 2];

#[test]
#[first_tier(MinorityLossIsSafe)]
fn cluster_forms_replaces_volumes_and_grows() {
    let mut site = Site::new();
    site.start(2, &[2, 1, 0]);
    site.start(0, THREE);
    site.await_reason(0, "every listed peer responds");
    site.start(1, THREE);
    let create = || send("PUT", &site.nodes[0].url("a/b"), &site.key, "kept");
    let first = wait_for("the first write", || Some(create()).filter(|response| response.status() != 503));
    assert!(first.headers()["highwater-durability"].to_str().expect("text").ends_with("of=3"), "{first:?}");
    site.await_ready(THREE);
    assert_eq!(send("GET", &site.nodes[1].url("a/b"), "", "").status(), 401);

    for index in [0, 1] {
        site.swap_volume(index);
        site.start(index, THREE);
        site.await_ready(THREE);
    }
    site.start(3, &[0, 1, 2, 3]);
    site.await_ready(&[3]);
    assert_eq!(site.read(3), "kept");
    site.run(3, &["cluster", "status", "--wait", "30"]).ok();
    site.run(3, &["pds", "account", "create"]).ok();

    site.swap_volume(1);
    site.start(1, THREE);
    site.await_reason(1, "was replaced");
}

#[test]
fn single_node_adopts_the_settings_and_its_only_copy_is_not_displaced() {
    let mut site = Site::new();
    let url = base(&site.nodes[2]);
    site.nodes[2].options = vec!["--groups=2".to_owned()];
    site.nodes[2].restart();
    assert_eq!(send("PUT", &site.nodes[2].url("a/b"), "", "kept").status(), 201);
    highwater(["spool", "create", "own", "--replicas", "1", "--sync", "0", "--url", &url]).ok();
    highwater(["queue", "create", "jobs", "--spool", "own", "--url", &url]).ok();
    site.nodes[2].terminate();
    for index in 0..3 {
        site.start(index, THREE);
    }
    site.await_ready(THREE);
    assert_eq!(site.read(0), "kept");

    site.swap_volume(2);
    site.start(2, THREE);
    site.await_reason(2, "spool own cannot be rebuilt");
    site.await_ready(&[0, 1]);
    site.swap_volume(2);
    site.start(2, THREE);
    site.run(0, &["cluster", "status", "--wait", "30"]).ok();

    // The runbook for a disk that is lost for good.
    site.swap_volume(2);
    site.start(2, THREE);
    site.await_reason(2, "spool own cannot be rebuilt");
    let (listen, data) = (format!("--peer-listen={}", site.addresses[3]), text(&site.nodes[2].data));
    site.run(0, &["cluster", "replace", "1", "--peer-address", &site.addresses[2], &listen, "--data", data]).ok();
    // The election begins only once the replacement runs.
    wait_for_ok("the promotion", || match site.run(0, &["spool", "promote", "own", "--accept-loss"]) {
        output if output.status == 0 => Ok(()),
        output => Err(format!("{}The replacement's log:\n{}", output.stderr, site.nodes[2].log())),
    });
    site.run(0, &["cluster", "status", "--wait", "30"]).ok();
    site.await_ready(THREE);
}

#[test]
fn restored_and_initialized_nodes_adopt_the_settings() {
    let mut site = Site::new();
    let (url, backup) = (base(&site.nodes[0]), site.folder.path().join("backup"));
    site.nodes[0].options = vec!["--groups=2".to_owned()];
    site.nodes[0].restart();
    assert_eq!(send("PUT", &site.nodes[0].url("a/b"), "", "kept").status(), 201);
    highwater(["cluster", "init", "--url", &url, "--peer-address", &site.addresses[0]]).ok();
    highwater(["backup", &url, text(&backup)]).ok();
    site.nodes[0].terminate();
    site.start(0, &[0, 1]);
    site.start(1, &[0, 1]);
    site.await_ready(&[0, 1]);
    assert_eq!(site.read(1), "kept");

    site.start(2, &[0, 2]);
    site.await_reason(2, "the list of peers lacks node 2");
    site.nodes[2].kill();
    highwater(["restore", text(&backup), "--data", text(&site.nodes[3].data)]).ok();
    site.start(3, &[0, 1, 3]);
    site.await_reason(3, "has data too");
    site.nodes[3].kill();
    site.start(3, &[2, 3]);
    site.start(2, &[2, 3]);
    site.await_ready(&[2, 3]);
    assert_eq!(site.read(2), "kept");
}

#[test]
fn group_with_losses_from_a_restore_gets_its_replicas() {
    let mut site = Site::new();
    let backup = site.folder.path().join("backup");
    let original = &mut site.nodes[3];
    original.options = vec!["--groups=2".to_owned()];
    original.restart();
    assert_eq!(send("PUT", &original.url("a/large"), "", &"x".repeat(1 << 20)).status(), 201);
    highwater(["backup", &base(original), text(&backup)]).ok();
    original.kill();
    crate::offsite::recovery::flip_bit_in_largest(&backup);
    highwater(["restore", text(&backup), "--data", text(&site.nodes[0].data), "--except-damaged"])
        .fails(6, &["a/large"]);
    site.start(0, THREE);
    site.start(1, THREE);
    site.start(2, THREE);
    site.await_ready(THREE);
    assert_eq!(send("GET", &site.nodes[0].url("a/large"), &site.key, "").status(), 500);
    site.nodes[0].kill();
    let append = || send("POST", &site.nodes[1].url("a/large"), &site.key, "more").status();
    wait_for("an append without the restored node", || append().is_success().then_some(()));
}

#[test]
fn wrong_secret_or_list_is_named_and_creates_nothing() {
    let mut site = Site::new();
    site.start(0, &[0, 1]);
    site.start(1, THREE);
    site.await_reason(0, "another list of peers");
    site.nodes[1].kill();
    let secret = site.folder.path().join("secret");
    fs::write(&secret, [8; 32]).expect("written");
    site.start(1, &[0, 1]);
    let is_empty = |data: &Path| fs::read_dir(data).expect("a directory").next().is_none();
    for index in [0, 1] {
        site.await_reason(index, "another cluster secret");
        assert!(is_empty(&site.nodes[index].data));
    }

    let secret = format!("--cluster-secret-file={}", text(&secret));
    let [one, two] = [2..3, 2..4].map(|range| format!("--peers={}", site.addresses[range].join(",")));
    for (flags, words) in [
        (&[&*one][..], "at least 32 bytes"),
        (&[&secret], "without peers"),
        (&[&two, &secret], "Set peer_address"),
        (&[&one, &secret, "--peer-address=127.0.0.1:1"], "is not in peers"),
        (&[&one, &secret, "--behind-proxy=127.0.0.1"], "admin_key_file"),
    ] {
        ProcessOutput::of(Server::command(&site.nodes[2].data, free_port()).args(flags), b"").fails(2, &[words]);
    }
    assert!(is_empty(&site.nodes[2].data));
    site.start(2, &[2]);
    site.await_ready(&[2]);
}

const COPIES: &[usize] = &[3, 4, 5];

#[test]
fn copies_with_their_own_peers_form_a_separate_cluster() {
    let mut site = Site::formed();
    THREE.iter().for_each(|index| site.clone_volume(*index));
    COPIES.iter().for_each(|index| site.start(*index, COPIES));
    site.await_ready(COPIES);
    site.nodes[2].terminate();
    site.append(5, " staging");
    site.start(2, THREE);
    site.await_ready(THREE);
    site.append(2, " production");
    THREE.iter().for_each(|index| site.await_data(*index, "kept production"));
    COPIES.iter().for_each(|index| site.await_data(*index, "kept staging"));
    for index in [0, 3] {
        let status = site.run(index, &["cluster", "status", "--wait", "40"]).ok();
        assert!(!status.contains(&site.addresses[3 - index]), "{status}");
    }
}

#[test]
fn members_find_each_other_after_exchanging_volumes_or_changing_one_entry() {
    let mut site = Site::formed();
    site.nodes[1].kill();
    site.nodes[2].kill();
    let (second, third) = (site.nodes[1].data.clone(), site.nodes[2].data.clone());
    (site.nodes[1].data, site.nodes[2].data) = (third, second);
    site.start(1, THREE);
    site.start(2, THREE);
    site.await_ready(THREE);

    // The others keep their lists.
    site.nodes[0].terminate();
    site.nodes[3].data = site.nodes[0].data.clone();
    site.start(3, &[1, 2, 3]);
    site.await_ready(&[1, 2, 3]);
    site.nodes[1].terminate();
    site.start(1, THREE);
    site.await_ready(&[1, 2, 3]);

    // An empty volume replaces the member that is at its address now.
    site.swap_volume(2);
    site.start(2, &[1, 2, 3]);
    site.await_ready(&[1, 2, 3]);
    site.await_data(2, "kept");
}

#[test]
fn copy_that_reaches_the_original_is_rejected_until_it_is_marked() {
    let mut site = Site::formed();
    site.clone_volume(0);
    site.start(3, &[1, 2, 3]);
    site.await_reason(3, "this node is a copy of node 1");
    site.await_status(0, "a copy of node 1 connects");
    let marker = site.nodes[3].data.join("member.copy");
    wait_for("the marker", || marker.exists().then_some(()));

    // Nodes that have never heard both side by side reject it too.
    (0..4).for_each(|index| site.nodes[index].kill());
    site.start(1, THREE);
    site.start(2, THREE);
    site.start(3, &[1, 2, 3]);
    site.await_status(1, "a copy of node 1 connects");
    site.await_reason(3, "this node is a copy of node 1");
    site.append(1, " more");

    // The original is gone for good.
    site.nodes[3].kill();
    highwater(["mark-restored", "--data", text(&site.nodes[3].data)]).ok();
    site.start(3, &[1, 2, 3]);
    site.await_ready(&[1, 2, 3]);
    site.await_data(3, "kept more");
}

/// No node hears both machines, so the copy looks like a member that has moved.
#[test]
fn older_copy_does_not_take_the_place_of_a_member_that_is_down() {
    let mut site = Site::formed();
    site.clone_volume(0);
    site.append(0, " later");
    wait_for("its replica", || {
        let url = format!("{}?consistency=local", site.nodes[0].url("a/b"));
        (send("GET", &url, &site.key, "").body_mut().read_to_string().ok()? == "kept later").then_some(())
    });
    site.nodes[0].terminate();
    site.start(3, &[1, 2, 3]);
    site.await_reason(3, "this node is a copy of node 1");
    site.await_status(1, "a copy of node 1 connects");
    site.start(0, THREE);
    site.await_ready(THREE);
    site.await_data(0, "kept later");
}

#[test]
fn empty_node_names_the_leaders_other_secret() {
    let mut site = Site::formed();
    let status = || site.run(0, &["cluster", "status", "--wait", "40", "--json"]).json();
    let preferred_leader =
        wait_for("the first node to lead", || Some(status()).filter(|status| status["control"]["leader"] == 1));
    assert_eq!(preferred_leader["node_id"], 1);
    fs::write(site.folder.path().join("secret"), [8; 32]).expect("written");
    site.nodes[1].terminate();
    site.start(1, THREE);
    site.await_ready(THREE);
    site.swap_volume(2);
    site.start(2, THREE);
    let reason = wait_for("the reason", || {
        // It joins if the node with its secret happens to lead.
        Some(site.readiness(2)).filter(|reason| reason.contains("cannot ask") || reason.starts_with("ready"))
    });
    assert!(!reason.contains("lost-majority"), "{reason}");

    site.nodes[0].terminate();
    site.start(0, THREE);
    site.await_ready(THREE);
    site.await_data(2, "kept");
}

#[test]
fn volumes_that_are_all_marked_as_restored_name_the_recovery() {
    let mut site = Site::formed();
    site.run(0, &["cluster", "status", "--wait", "40"]).ok();
    for &index in THREE {
        site.nodes[index].kill();
        highwater(["mark-restored", "--data", text(&site.nodes[index].data)]).ok();
    }
    THREE.iter().for_each(|index| site.start(*index, THREE));
    THREE.iter().for_each(|index| site.await_reason(*index, "highwater cluster recover"));
    assert!(!site.readiness(0).contains("corrupt"), "{}", site.readiness(0));

    THREE.iter().for_each(|index| site.nodes[*index].kill());
    let [data, second, third] = [0, 1, 2].map(|index| text(&site.nodes[index].data));
    highwater(["cluster", "recover", "--data", data, "--from", second, "--from", third, "--accept-loss"]).ok();
    fs::remove_dir_all(second).and_then(|()| fs::remove_dir_all(third)).expect("removed");
    THREE.iter().for_each(|index| site.start(*index, THREE));
    site.await_ready(THREE);
    site.await_data(1, "kept");
}

#[test]
fn large_appends_through_every_node_take_turns_in_little_memory() {
    const BODY_BYTES: u64 = 32 << 20;
    let mut site = Site::new();
    for node in &mut site.nodes {
        node.environment = vec![("HIGHWATER_MEMORY", "256MiB"), ("HIGHWATER_PDS_ENABLED", "false")];
    }
    THREE.iter().for_each(|index| site.start(*index, THREE));
    site.await_ready(THREE);
    let before = Vec::from_iter(THREE.iter().map(|index| site.nodes[*index].memory_peak()));
    let body = "x".repeat(BODY_BYTES as usize);
    let create = |writer: usize| {
        let request = ureq::put(site.nodes[writer % 3].url(&format!("a/{writer}")));
        // A rejected upload may also find its connection closed.
        request.header("Authorization", format!("Bearer {}", site.key)).send(body.as_str()).is_ok()
    };
    std::thread::scope(|scope| {
        for writer in 0..6 {
            scope.spawn(move || create(writer));
        }
    });
    wait_for("a lone write", || create(6).then_some(()));
    for (node, before) in site.nodes.iter().zip(before) {
        // An unoptimized server is larger at rest, so only the growth counts.
        let grown = node.memory_peak() - before;
        assert!(grown < 8 * BODY_BYTES, "a node grew by {} MiB", grown >> 20);
    }
}

/// The first node is the home of a PDS that is not replicated, so it could not be drained.
#[test]
fn empty_machine_at_a_new_address_is_told_how_to_replace_a_dead_node() {
    for has_pds in [false, true] {
        let mut site = Site::formed_with_pds(has_pds);
        site.nodes[0].kill();
        site.start(3, &[1, 2, 3]);
        site.await_reason(3, "highwater cluster replace 1 --url MEMBER_URL --data DIR --peer-address OWN_ADDRESS");
        site.nodes[3].kill();
        let data = text(&site.nodes[3].data);
        site.run(
            1,
            &[
                "cluster",
                "replace",
                "1",
                "--url",
                &base(&site.nodes[1]),
                "--data",
                data,
                "--peer-address",
                &site.addresses[3],
            ],
        )
        .ok();
        site.start(3, &[1, 2, 3]);
        site.await_ready(&[1, 2, 3]);
        site.await_data(3, "kept");
        site.run(3, &["cluster", "status", "--wait", "60"]).ok();
        site.run(3, &["backup", &base(&site.nodes[3]), text(&site.folder.path().join("backup"))]).ok();
    }
}
