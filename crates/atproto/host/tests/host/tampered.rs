//! Tests that after a file or directory is deleted, truncated or rolled back, the PDS either serves everything it
//! acknowledged or reports an error.

#[path = "../../../../disk/tests/shared/tamper.rs"]
mod tamper;

use crate::support::{ManualClock, Server, options, try_open_standalone};
use highwater_disk::SimDisk;
use highwater_host::Options;

#[test]
fn tampered_files_never_lose_a_commit_silently() {
    let options = || Options { witness_beside_path: Some("/data/pds.known".into()), ..options() };
    let (mut server, mut older) =
        (Server::standalone_with(&SimDisk::new(1), &ManualClock::new(), options()), Vec::new());
    let account = server.account();
    for (key, length) in [("a", 100_000), ("b", 100_000), ("c", 100_000), ("d", 10)] {
        older.push(server.disk.files());
        server.put(account, key, &key.repeat(length));
        if length > 10 {
            server.host.checkpoint_soon();
            server.worker.run_once();
            server.worker.run_once();
        }
    }
    let (head, mut outcomes) = (server.host.head(account), [0, 0]);
    tamper::each(&server.disk.files(), &older, |case, disk| {
        // The first start must not erase the evidence.
        for start in 1..=2 {
            let opened = try_open_standalone(&disk, &server.clock, options(), start).ok();
            let intact = opened.filter(|opened| opened.host.scrub(&mut |_| true).expect("complete").faults == 0);
            outcomes[usize::from(intact.is_some())] += 1;
            if let Some(opened) = intact {
                assert_eq!(opened.host.head(account), head, "{case}, start {start}");
                assert!(["a", "b", "c", "d"].iter().all(|key| opened.text(account, key).is_some()), "{case}");
            }
        }
    });
    assert!(outcomes.iter().all(|count| *count > 0), "{outcomes:?}");
}
