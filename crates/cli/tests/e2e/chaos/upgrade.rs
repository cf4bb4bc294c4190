//! A rolling upgrade from the previous release. `cargo xtask upgrade` runs it.

use super::check_during;
use super::clients::Outcome;
use crate::fixture::{folder, wait_for};
use crate::lab::Lab;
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

/// `old` is the previous release's executable.
pub fn check(old: &Path) {
    let new = Path::new(env!("CARGO_BIN_EXE_highwater"));
    let folder = folder();
    let installed = folder.path().join("highwater");
    install(old, &installed);
    let lab = Lab::of(&installed, folder.path(), &[], &[]);

    // While versions are mixed, a node can go back, and each version can rebuild a replica from the other.
    let steps =
        [(1, new, "stop"), (1, old, "stop"), (1, new, "stop"), (2, new, "wipe"), (3, old, "wipe"), (3, new, "stop")];
    let (streams, queues) = check_during(folder.path(), &lab, false, |clients| {
        for (step, (node, executable, action)) in steps.into_iter().enumerate() {
            sleep(Duration::from_secs(3));
            if step > 2 {
                assert_eq!(protocol(&lab, 1), Some(2), "node 3 still runs the previous release");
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
        wait_for("the new protocol", || (1..=3).all(|node| protocol(&lab, node) > Some(2)).then_some(()));
        sleep(Duration::from_secs(3));
    });
    let writes = streams.appends.iter().map(|append| &append.response).chain(queues.writes());
    let failed = Vec::from_iter(writes.filter(|write| write.outcome() != Outcome::Acknowledged));
    assert!(failed.is_empty(), "{failed:#?}");

    // Once every node is upgraded, the previous release is locked out.
    lab.act("stop", 3);
    install(old, &installed);
    lab.act("start", 3);
    wait_for("the rejection", || lab.run(1, &["cluster", "status"]).ok().contains("wrong version").then_some(()));
    lab.act("kill", 3);
    install(new, &installed);
    lab.act("start", 3);
    lab.healthy();
}
