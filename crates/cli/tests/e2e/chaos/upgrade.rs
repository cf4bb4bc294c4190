//! A rolling upgrade from the previous release. `cargo xtask upgrade` runs it.

use super::{Extras, check_during};
use crate::fixture::{folder, wait_for};
use crate::lab::Lab;
use crate::pds::{self, cluster};
use std::path::Path;
use std::thread::sleep;
use std::time::Duration;

/// Replaces the executable by a rename, as a package manager does. Running nodes keep the old one.
fn install(executable: &Path, at: &Path) {
    let staged = at.with_extension("new");
    std::fs::copy(executable, &staged).expect("a copy of the executable");
    std::fs::rename(&staged, at).expect("the executable is replaced");
}

fn protocol(lab: &Lab, node: u64) -> Option<u64> {
    lab.run(node, &["cluster", "status", "--json"]).json()["protocol"].as_u64()
}

fn newest_protocol() -> Option<u64> {
    let folder = folder();
    protocol(&Lab::start(folder.path()), 1)
}

/// `old` is the previous release's executable.
pub fn check(old: &Path) {
    let new = Path::new(env!("CARGO_BIN_EXE_highwater"));
    let newest = newest_protocol();
    let folder = folder();
    let installed = folder.path().join("highwater");
    install(old, &installed);
    let lab = Lab::of(&installed, folder.path(), &[], &[]);
    let home = cluster::node(&lab, 1);
    let account = pds::create(&home, &[]);
    let blob = cluster::publish_blob(&home, &account, b"from the previous release");
    let last_event = pds::newest(&home);

    // While versions are mixed, a node can go back, and each version can rebuild a replica from the other.
    let steps =
        [(2, new, "stop"), (2, old, "stop"), (1, new, "stop"), (2, new, "wipe"), (3, old, "wipe"), (3, new, "stop")];
    let mut previous = None;
    let failed = check_during(folder.path(), &lab, Extras::default(), |clients| {
        for (step, (node, executable, action)) in steps.into_iter().enumerate() {
            sleep(Duration::from_secs(3));
            if step > 0 {
                let current = protocol(&lab, 2);
                assert_eq!(*previous.get_or_insert(current), current, "node 3 still runs the previous release");
            }
            println!("{} requests: {action} node {node}, start {}", clients.requests(), executable.display());
            install(executable, &installed);
            clients.avoid(Some(node));
            lab.act("stop", node);
            if action == "wipe" {
                lab.act("wipe", node);
            }
            lab.act("start", node);
            lab.healthy();
            clients.avoid(None);
        }
        wait_for("the new protocol", || (1..=3).all(|node| protocol(&lab, node) == newest).then_some(()));
        sleep(Duration::from_secs(3));
    });
    assert!(failed.is_empty(), "{failed:#?}");

    // The PDS has gained replicas without a new firehose event, and no longer needs its first node.
    cluster::replicated(&lab, 2);
    lab.act("kill", 1);
    let survivor = cluster::node(&lab, 2);
    assert_eq!(cluster::download(&survivor, &blob), b"from the previous release");
    assert_eq!(pds::newest(&survivor), last_event);
    account.write(&survivor, "after", "the session is still valid");
    lab.act("start", 1);
    lab.healthy();

    // Once every node is upgraded, the previous release is locked out, unless it has the same protocol.
    lab.act("stop", 3);
    install(old, &installed);
    lab.act("start", 3);
    if previous == Some(newest) {
        lab.healthy();
    } else {
        wait_for("the rejection", || lab.run(1, &["cluster", "status"]).ok().contains("wrong version").then_some(()));
    }
    lab.act("kill", 3);
    install(new, &installed);
    lab.act("start", 3);
    lab.healthy();
}
