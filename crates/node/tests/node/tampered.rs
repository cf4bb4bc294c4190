//! Deletes, truncates or rolls back files of a data directory. The node must serve everything that it acknowledged, or
//! report an error.

#[path = "../../../disk/tests/shared/tamper.rs"]
mod tamper;

use crate::harness::Host;
use highwater_base::Offset;
use highwater_node::shard::{Answer, Input};
use highwater_stream::ReadFrom;

/// The bytes that a reader gets; `None` if the node reports a fault.
fn readable_bytes(host: &mut Host) -> Option<usize> {
    host.open().ok()?;
    let mut length = 0;
    loop {
        let (token, request) = (host.token(), Host::read_request("s", ReadFrom::At(Offset(length as u64))));
        let Some(Answer::Read(located)) = host.request(token, Input::Read { token, request }) else {
            panic!("no reply")
        };
        let Ok(located) = located.ok()? else { return Some(length) };
        match host.node().fetch(located).ok()?.body.len() {
            0 => return Some(length),
            more => length += more,
        }
    }
}

#[test]
fn no_deleted_truncated_or_rolled_back_file_shortens_a_stream_silently() {
    let (mut host, mut older) = (Host::serving(1), Vec::new());
    host.create("s");
    for length in [60_000, 60_000, 60_000, 10] {
        older.push(host.disk.files());
        host.append("s", &vec![7; length]);
        if length > 10 {
            host.node().checkpoint();
        }
    }
    host.kill();
    let mut outcomes = [0, 0];
    tamper::each(&host.disk.files(), &older, |case, disk| {
        let mut host = Host::with_disk(disk, 2);
        // The first start must not erase the evidence.
        for start in 1..=2 {
            let length = readable_bytes(&mut host);
            assert!(matches!(length, None | Some(180_010)), "{case}, start {start}: {length:?}");
            outcomes[usize::from(length.is_some())] += 1;
            host.kill();
        }
    });
    assert!(outcomes.iter().all(|count| *count > 0), "{outcomes:?}");
}
