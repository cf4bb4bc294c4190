//! Messages from a backup keep their failures.

use super::*;
use crate::Failures;
use crate::api::Failure;

fn failures() -> Vec<Failures> {
    let from = |queue: &str| Some(Failure { queue: queue.to_owned(), attempts: Some(3) });
    vec![
        Failures::default(),
        Failures { attempts: 9, reason: Some("timeout".to_owned()), source: None },
        Failures { attempts: 0, reason: Some("poison".to_owned()), source: from("dead") },
        Failures { attempts: 1, reason: None, source: from("q") },
    ]
}

fn restore(spool: &mut Spool) -> Result<Response, Error> {
    let mut batch = Batch::restored("backup", (1..=4).map(|position| (position, Message::default())).collect())?;
    batch.set_failures(failures());
    spool.run("q", Request::Send(batch))
}

#[test]
fn restored_messages_keep_their_failures_and_can_be_redriven() {
    let mut spool = Spool::in_version(Version::Five, Settings::default());
    assert_eq!(restore(&mut spool), Err(Error::UpgradeNeeded));
    let mut spool = Spool::in_version(Version::Six, Settings::default());
    restore(&mut spool).expect("restored");
    let record = spool.log.last().expect("a record");
    let golden = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("golden/restore-6.bin");
    if std::env::var_os("HIGHWATER_WRITE_GOLDEN").is_some() && !golden.exists() {
        std::fs::write(&golden, record).expect("the folder is there");
    }
    assert!(*record == std::fs::read(golden).expect("the fixture exists"));
    assert_eq!(restore(&mut spool), sent(&[(0, true); 4]));
    spool.fail_over();
    let messages = spool.browse("q", Some(State::Ready));
    assert_eq!(Vec::from_iter(messages.iter().map(Failures::of)), failures());

    // Its tenth attempt is its last.
    let received = spool.receive("q", 2);
    assert!(spool.settle(&received[1], NACK));
    assert_eq!(ids_of(&spool.browse("q", Some(State::Dead))), [messages[1].id]);
    spool.manage("q", redrive(None)).expect("started");
    spool.advance_and_commit(1);
    assert_eq!(ids_of(&spool.browse("dead", None)), [messages[2].id]);
}
