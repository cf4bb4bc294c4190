//! Tests the erasures that the PDS repeats for a relay that is new or has missed events.

use super::*;
use crate::pds::newest;

/// The last event of the announcement in [`announce_after_an_erasure`].
const ANNOUNCED: u64 = 10;

/// Erases one of two accounts, and waits until the other has been announced to `relay`.
fn announce_after_an_erasure(folder: &std::path::Path, relay: &Relay) -> Server {
    let mut server = start_with_relay(folder, relay, false);
    server.restart();
    let [_, erased] = [create(&server, &[]), create(&server, &[])];
    operate(&server, &["account", "erase", &erased.did, "--yes"]);
    let mut socket = subscribe(&server, "?cursor=7");
    relay.respond_with(200, r#"{"status":"active","seq":7}"#);
    read_until(&mut socket, "#sync");
    wait_for("a lookup", || relay.requests(0)?.into_iter().find(|request| request.starts_with("repo")));
    server
}

fn has_notice(server: &Server) -> bool {
    status(server).ok().contains("erased accounts")
}

/// A relay counts every account that it hears of against its limit.
#[test]
fn erasure_is_not_repeated_for_a_relay_that_lacks_the_account() {
    let (folder, relay) = (folder(), Relay::start());
    *relay.repo_response.lock().expect("intact") = (404, r#"{"error":"RepoNotFound"}"#.to_owned());
    let server = announce_after_an_erasure(folder.path(), &relay);
    wait_for("the end of the comparison", || (!has_notice(&server)).then_some(()));
    assert_eq!(newest(&server), ANNOUNCED);
}

/// Regression: after three failed lookups the erasures were skipped without a notice, so the relay kept the accounts.
#[test]
fn missed_erasure_is_repeated_despite_failed_lookups_and_a_restart() {
    let (folder, relay) = (folder(), Relay::start());
    *relay.repo_response.lock().expect("intact") = (500, "{}".to_owned());
    let mut server = announce_after_an_erasure(folder.path(), &relay);
    assert!(has_notice(&server));
    server.kill();
    *relay.repo_response.lock().expect("intact") = (200, r#"{"active":true}"#.to_owned());
    server.restart();
    assert_eq!((has_notice(&server), newest(&server)), (true, ANNOUNCED));
    let mut socket = subscribe(&server, &format!("?cursor={ANNOUNCED}"));
    operate(&server, &["announce", "--force"]);
    read_until(&mut socket, "deleted");
    wait_for("the end of the comparison", || (!has_notice(&server)).then_some(()));
    assert_eq!(newest(&server), ANNOUNCED + 1);
}

/// Regression: `check-relay` showed the difference, and no command repaired it.
#[test]
fn resync_repeats_a_lock_that_the_relay_has_dropped() {
    let (folder, relay) = (folder(), Relay::start());
    *relay.repo_response.lock().expect("intact") = (404, r#"{"error":"RepoNotFound"}"#.to_owned());
    let server = announce_after_an_erasure(folder.path(), &relay);
    wait_for("the end of the comparison", || (!has_notice(&server)).then_some(()));
    operate(&server, &["account", "lock", &create(&server, &[]).did]);
    *relay.repo_response.lock().expect("intact") = (200, r#"{"active":true}"#.to_owned());
    let mut socket = subscribe(&server, &format!("?cursor={}", newest(&server)));
    operate(&server, &["announce", "--resync", "--yes"]);
    read_until(&mut socket, "deleted");
    read_until(&mut socket, "suspended");
}

/// Regression: the relay kept the lost run's posts of an account that was still inactive in the backup.
#[test]
fn restore_hides_an_account_that_only_the_lost_run_announced() {
    let (folder, relay) = (folder(), Relay::start());
    *relay.repo_response.lock().expect("intact") = (200, r#"{"active":true}"#.to_owned());
    let mut server = start_with_relay(folder.path(), &relay, false);
    server.restart();
    create(&server, &[]);
    create(&server, &["--inactive"]);
    server.terminate();
    highwater(["pds", "mark-restored", "--data", text(&server.data)]).ok();
    server.restart();
    let mut socket = subscribe(&server, "?cursor=3");
    operate(&server, &["announce"]);
    read_until(&mut socket, "deactivated");
}
