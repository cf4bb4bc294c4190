//! Tests when the PDS sends crawl requests, which ask a relay to subscribe to its firehose, and how it reports the
//! results. Also tests the warning about the relay budget, the number of events that a relay reads per hour.

mod erasures;
mod restarts;

use super::{create, operate};
use crate::fixture::{ProcessOutput, Server, folder, highwater, program, text, wait_for};
use highwater_client::websocket::{Message, WebSocket, WebSocketOptions};
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;

/// A scripted relay that records its requests.
#[derive(Clone)]
struct Relay {
    url: String,
    /// The status and body of its `getHostStatus` response.
    canned_response: Arc<Mutex<(u16, String)>>,
    /// The status and body of its `getRepoStatus` response.
    repo_response: Arc<Mutex<(u16, String)>>,
    /// The status of its `requestCrawl` response.
    crawls_with: Arc<Mutex<u16>>,
    crawl_body: Arc<Mutex<&'static str>>,
    requests: Arc<Mutex<Vec<String>>>,
}

impl Relay {
    fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let url = format!("http://{}", listener.local_addr().expect("an address"));
        let relay = Self {
            url,
            canned_response: Arc::default(),
            repo_response: Arc::default(),
            crawls_with: Arc::new(Mutex::new(200)),
            crawl_body: Arc::new(Mutex::new(r#"{"error":"MockError"}"#)),
            requests: Arc::default(),
        };
        relay.respond_with(404, r#"{"error":"HostNotFound"}"#);
        let answering = relay.clone();
        thread::spawn(move || listener.incoming().flatten().for_each(|stream| answering.answer(stream)));
        relay
    }

    fn respond_with(&self, status: u16, body: &str) {
        *self.canned_response.lock().expect("intact") = (status, body.to_owned());
    }

    /// Takes the recorded requests once there are `at_least`. Each is its method, plus the host for a crawl request.
    fn requests(&self, at_least: usize) -> Option<Vec<String>> {
        let mut requests = self.requests.lock().expect("intact");
        (requests.len() >= at_least).then(|| std::mem::take(&mut *requests))
    }

    /// The number of crawl requests.
    fn crawls(&self) -> usize {
        self.requests.lock().expect("intact").iter().filter(|request| request.starts_with("crawl")).count()
    }

    fn answer(&self, mut stream: TcpStream) {
        let mut bytes = Vec::new();
        let mut part = [0; 4096];
        loop {
            let text = String::from_utf8_lossy(&bytes).to_lowercase();
            let length = text.split("content-length: ").nth(1).and_then(|rest| rest.split("\r\n").next()?.parse().ok());
            if let Some(head) = text.find("\r\n\r\n")
                && bytes.len() >= head + 4 + length.unwrap_or(0)
            {
                break;
            }
            match stream.read(&mut part) {
                Ok(count) if count > 0 => bytes.extend_from_slice(&part[..count]),
                _ => return,
            }
        }
        let text = String::from_utf8_lossy(&bytes).into_owned();
        let crawl = text.starts_with("POST");
        let crawled =
            (*self.crawls_with.lock().expect("intact"), (*self.crawl_body.lock().expect("intact")).to_owned());
        let (request, (status, body)) = if crawl {
            (format!("crawl {}", text.split("\r\n\r\n").nth(1).unwrap_or_default()), crawled)
        } else if let Some((_, query)) = text.split_once("getRepoStatus?") {
            let request = format!("repo {}", query.split(' ').next().unwrap_or_default());
            (request, self.repo_response.lock().expect("intact").clone())
        } else {
            ("status".to_owned(), self.canned_response.lock().expect("intact").clone())
        };
        self.requests.lock().expect("intact").push(request);
        let head = format!(
            "HTTP/1.1 {status} .\r\ncontent-type: application/json\r\nconnection: close\r\ncontent-length: {}\r\n\r\n",
            body.len()
        );
        // A disconnected client does not fail the test.
        stream.write_all(format!("{head}{body}").as_bytes()).ok();
    }
}

/// A server configured with this relay.
fn start_with_relay(folder: &std::path::Path, relay: &Relay, on_boot: bool) -> Server {
    let mut server = Server::new(folder);
    server.options =
        ["--pds-relays", &relay.url, "--pds-check-on-boot", &on_boot.to_string()].map(str::to_owned).to_vec();
    server
}

/// Startup requests a crawl from a relay that gave up, but not from one that is reading.
#[test]
#[first_tier(RelaysAreNotified)]
fn startup_requests_a_crawl_only_if_needed() {
    let folder = folder();
    let relay = Relay::start();
    let mut server = start_with_relay(folder.path(), &relay, true);
    let status = |server: &Server| operate(server, &["status"])["relays"][0].clone();
    server.restart();
    let requests = wait_for("a request to the relay", || relay.requests(2));
    let host = format!("crawl {{\"hostname\":\"localhost:{}\"}}", server.port);
    assert_eq!(requests, ["status".to_owned(), host.clone()]);
    server.terminate();
    relay.respond_with(200, r#"{"hostname":"localhost","seq":7,"accountCount":250,"status":"active"}"#);
    server.restart();
    wait_for("a request to the relay", || Some(status(&server)).filter(|relay| relay["status"] == "active"));
    assert_eq!(
        relay.requests(0).as_deref(),
        Some(&["status".to_owned()][..]),
        "an active relay needs no crawl request"
    );
    assert_eq!(status(&server)["accounts"], 250);
    assert!(
        server.log().contains("relay_account_limit"),
        "the relay's account limit should be logged: {}",
        server.log()
    );
    server.terminate();
    relay.respond_with(500, "{}");
    server.restart();
    wait_for("the relay's failure to be logged", || server.log().contains("relay_unreachable").then_some(()));
    relay.respond_with(200, r#"{"status":"idle"}"#);
    wait_for("another crawl request", || (relay.crawls() > 0).then_some(()));
}

/// After a restore every relay is asked to crawl regardless of its status, and its acceptance is stored.
#[test]
fn restore_and_announce_request_a_crawl() {
    let folder = folder();
    let relay = Relay::start();
    relay.respond_with(200, r#"{"status":"active"}"#);
    let mut server = start_with_relay(folder.path(), &relay, false);
    // Starts without the relay configured, because a write would make the server check the relay's status.
    let options = std::mem::take(&mut server.options);
    server.restart();
    create(&server, &[]);
    server.terminate();
    server.options = options;
    highwater(["pds", "mark-restored", "--data", text(&server.data)]).ok();
    server.restart();
    assert_eq!(operate(&server, &["status"])["poke_pending"], true);
    assert!(server.log().contains("highwater pds announce"), "{}", server.log());
    assert_eq!(relay.requests(0), Some(Vec::new()), "crawl requests are not configured");
    let outcome = |more: &[&str]| operate(&server, &[&["announce"], more].concat())["relays"][0]["outcome"].clone();
    assert_eq!(outcome(&[]), "asked");
    assert_eq!(operate(&server, &["status"])["poke_pending"], false);
    assert_eq!(outcome(&[]), "recent", "at most once in 20 minutes");
    assert_eq!(outcome(&["--force"]), "asked");
    assert_eq!(relay.crawls(), 2);
    let resynced = operate(&server, &["announce", "--resync", "--yes"]);
    assert_eq!(resynced["frames"], 2, "{resynced}");
    server.terminate();
    highwater(["pds", "mark-restored", "--data", text(&server.data)]).ok();
    server.options[3] = "true".to_owned();
    let before = relay.crawls();
    server.restart();
    wait_for("a request to the relay", || (relay.crawls() > before).then_some(()));
    wait_for("that to be recorded", || (operate(&server, &["status"])["poke_pending"] == false).then_some(()));
}

/// Regression: the exit status was 0 with no relay configured, and with `--json` even after a failure.
#[test]
fn announce_exit_status_reflects_every_relay() {
    let folder = folder();
    let relay = Relay::start();
    let mut server = start_with_relay(folder.path(), &relay, false);
    server.restart();
    let announce = |json: &[&str]| {
        let url = super::base(&server);
        highwater([&["pds", "announce", "--force", "--url", &url], json].concat())
    };
    for (answers, exit, outcome) in [(500, 5, "failed"), (403, 1, "refused"), (429, 5, "failed")] {
        *relay.crawls_with.lock().expect("intact") = answers;
        let output = announce(&["--json"]);
        output.fails(exit, &["a relay"]);
        let report: serde_json::Value = serde_json::from_slice(&output.stdout).expect("JSON");
        assert_eq!(report["relays"][0]["outcome"], outcome);
        assert!(report["relays"][0]["message"].as_str().is_some_and(|why| why.contains("MockError")), "{report}");
        announce(&[]).fails(exit, &["a relay"]);
        assert_eq!(operate(&server, &["status"])["relays"][0]["outcome"], outcome);
        let metrics = ureq::get(format!("{}/metrics", super::base(&server))).call().expect("metrics");
        let metrics = metrics.into_body().read_to_string().expect("text");
        assert!(metrics.contains("highwater_pds_relays_failing 1"), "{metrics}");
    }
    *relay.crawls_with.lock().expect("intact") = 200;
    announce(&["--json"]).ok();
    server.terminate();
    server.options.clear();
    server.restart();
    let url = super::base(&server);
    let alone = highwater(["pds", "announce", "--url", &url]);
    alone.ok();
    assert!(
        alone.stderr.contains("no crawl was requested"),
        "a local-only server should request no crawl: {}",
        alone.stderr
    );
    server.terminate();
    server.options = ["--pds-zone", "pds.invalid"].map(str::to_owned).to_vec();
    let key = highwater(["key", "create", "--data", text(&server.data), "--scopes", "admin"]).ok().trim().to_owned();
    server.restart();
    let mut requests = program(env!("CARGO_BIN_EXE_highwater"));
    requests.env("HIGHWATER_TOKEN", key).args(["pds", "announce", "--url", &url]);
    ProcessOutput::of(&mut requests, b"").fails(2, &["pds.relays", "no crawl was requested"]);
}

#[test]
fn write_reconnects_a_relay_that_gave_up() {
    let (folder, relay) = (folder(), Relay::start());
    relay.respond_with(200, r#"{"status":"active"}"#);
    let mut server = start_with_relay(folder.path(), &relay, true);
    server.restart();
    wait_for("the check at startup", || relay.requests(1));
    relay.respond_with(200, r#"{"status":"offline"}"#);
    let account = create(&server, &[]);
    wait_for("a crawl request", || (relay.crawls() == 1).then_some(()));
    let status = operate(&server, &["status"]);
    assert_eq!([&status["relays"][0]["status"], &status["relays"][0]["message"]], ["offline", "not connected"]);
    let budget =
        serde_json::json!({ "limit": 2_600, "events": 3, "busiest_handle": account.handle, "busiest_events": 3 });
    assert_eq!(status["relay_budget"], budget);
}

#[test]
fn half_the_relay_budget_logs_one_warning() {
    let folder = folder();
    let mut server = Server::new(folder.path());
    server.restart();
    let account = create(&server, &[]);
    // Two events each, and cheaper than signed commits.
    let (agent, url) = (ureq::agent(), format!("{}/v1/pds/announce", super::base(&server)));
    for (rounds, warnings) in [(648, 0), (3, 1)] {
        for _ in 0..rounds {
            assert_eq!(super::answer(agent.post(&url).send_json(serde_json::json!({ "resync": true }))).0, 200);
        }
        let count = || {
            server.log().lines().filter(|line| line.contains("relay_budget") && line.contains(&account.handle)).count()
        };
        wait_for("the number of warnings", || (count() == warnings).then_some(()));
    }
}

/// Regression: the command timed out on its own server, which was waiting for a relay.
#[test]
fn announce_reports_silent_relays() {
    let folder = folder();
    let relay = Relay::start();
    let silent = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").expect("a port"));
    let urls = silent.each_ref().map(|listener| format!("http://{}", listener.local_addr().expect("an address")));
    let mut server = start_with_relay(folder.path(), &relay, false);
    server.options[1] = format!("{},{}", urls.join(","), relay.url);
    server.restart();
    let ran = highwater(["pds", "announce", "--json", "--url", &super::base(&server)]);
    let report: serde_json::Value = serde_json::from_slice(&ran.stdout).expect("a report");
    assert_eq!([0, 1, 2].map(|index| &report["relays"][index]["outcome"]), ["failed", "failed", "asked"]);
}

fn status(server: &Server) -> ProcessOutput {
    highwater(["status", "--url", &super::base(server)])
}

/// The output of `highwater status`, if it has a problem of a relay.
fn relay_problem(server: &Server) -> Option<String> {
    String::from_utf8(status(server).stdout).ok().filter(|output| output.contains("pds_relay"))
}

fn subscribe(server: &Server, query: &str) -> WebSocket {
    let url = format!("ws://127.0.0.1:{}/xrpc/com.atproto.sync.subscribeRepos{query}", server.port);
    WebSocket::connect(&url, &WebSocketOptions::default()).expect("it connects")
}

fn read_until(socket: &mut WebSocket, wanted: &str) {
    wait_for(wanted, || match socket.read(std::time::Duration::from_millis(100)).expect("the connection is open") {
        Some(Message::Binary(frame)) => String::from_utf8_lossy(&frame).contains(wanted).then_some(()),
        _ => None,
    });
}

/// Regression: after a reinstall under a used host name, the relay read nothing and the status was healthy.
#[test]
fn relay_that_is_ahead_reads_after_the_advised_commands() {
    let (folder, relay) = (folder(), Relay::start());
    relay.respond_with(200, r#"{"status":"idle","seq":5000}"#);
    let mut server = start_with_relay(folder.path(), &relay, false);
    server.restart();
    read_until(&mut subscribe(&server, "?cursor=9000"), "FutureCursor");
    wait_for("the notice", || status(&server).ok().contains("ahead of this PDS").then_some(()));
    server.kill();
    server.restart();
    assert!(status(&server).ok().contains("ahead of this PDS"));
    let account = create(&server, &[]);
    let advice = wait_for("the problem", || relay_problem(&server).filter(|text| text.contains("--min-seq 5000")));
    status(&server).fails(5, &[]);
    assert_eq!(super::newest(&server), 3, "no cursor moves the sequence");
    let mut commands = advice.split('`').filter_map(|part| part.strip_prefix("highwater pds "));
    server.terminate();
    let mark = commands.next().expect("a command").split(' ');
    highwater(["pds"].into_iter().chain(mark)).ok();
    server.restart();
    operate(&server, &[commands.next().expect("a second command")]);
    read_until(&mut subscribe(&server, "?cursor=5000"), &account.did);
    wait_for("a check", || operate(&server, &["status"])["relays"][0]["seq"].as_u64());
    status(&server).ok();
}

/// Regression: a restart cleared the problem once the sequence had passed the relay's cursor.
#[test]
fn skipped_events_stay_a_problem_until_the_remedy() {
    let (folder, relay) = (folder(), Relay::start());
    relay.respond_with(200, r#"{"status":"idle","seq":2}"#);
    let mut server = start_with_relay(folder.path(), &relay, true);
    server.restart();
    wait_for("the problem", || relay_problem(&server));
    let account = create(&server, &[]);
    relay.respond_with(200, r#"{"status":"active","seq":3}"#);
    server.kill();
    for _ in 0..2 {
        server.restart();
        wait_for("a check", || operate(&server, &["status"])["relays"][0]["seq"].as_u64());
        assert!(relay_problem(&server).is_some_and(|advice| advice.contains("--min-seq 2`")));
        server.terminate();
    }
    highwater(["pds", "mark-restored", "--min-seq", "2", "--data", text(&server.data)]).ok();
    server.restart();
    read_until(&mut subscribe(&server, "?cursor=3"), &account.did);
    assert_eq!(relay_problem(&server), None);
}

#[test]
fn ban_is_a_problem_until_it_is_lifted() {
    let (folder, relay) = (folder(), Relay::start());
    relay.respond_with(200, r#"{"status":"banned"}"#);
    let mut server = start_with_relay(folder.path(), &relay, true);
    server.restart();
    assert!(wait_for("the problem", || relay_problem(&server)).contains("announce --force"));
    server.kill();
    server.options[3] = "false".to_owned();
    server.restart();
    assert!(relay_problem(&server).is_some(), "a restart does not lift it");
    relay.respond_with(200, r#"{"status":"active"}"#);
    operate(&server, &["announce", "--force"]);
    wait_for("its end", || relay_problem(&server).is_none().then_some(()));
}

/// Regression: a new relay connects without a cursor, after the events that caused the crawl request.
#[test]
fn new_relay_hears_of_the_first_account() {
    let (folder, relay) = (folder(), Relay::start());
    let mut server = start_with_relay(folder.path(), &relay, false);
    server.restart();
    let account = create(&server, &[]);
    wait_for("a crawl request", || (relay.crawls() == 1).then_some(()));
    let mut socket = subscribe(&server, "");
    relay.respond_with(200, r#"{"status":"active","seq":-1}"#);
    read_until(&mut socket, &account.did);
}

/// Regression: a relay that connected after a restart heard nothing, and no relay got the identities.
#[test]
fn new_relay_hears_of_every_account_once() {
    let (folder, relay) = (folder(), Relay::start());
    let mut server = Server::new(folder.path());
    server.restart();
    let accounts = [create(&server, &[]), create(&server, &[])];
    let locked = create(&server, &[]);
    operate(&server, &["account", "lock", &locked.did]);
    server.terminate();
    server.options = ["--pds-relays", &relay.url, "--pds-account-limit", "1"].map(str::to_owned).to_vec();
    server.restart();
    assert!(status(&server).ok().contains("pds_account_limit"), "a notice leaves the exit status at 0");
    assert_eq!(relay.requests(0), Some(Vec::new()), "a startup dials no relay");

    relay.respond_with(200, r#"{"status":"active","seq":-1}"#);
    let mut socket = subscribe(&server, "");
    operate(&server, &["announce"]);
    read_until(&mut socket, "#account");
    assert_eq!(super::newest(&server), 11, "a relay without a cursor gets only a probe");
    relay.respond_with(200, r#"{"status":"active","seq":11}"#);
    for account in accounts.iter().rev() {
        for wanted in [account.handle.as_str(), "#account", "#sync"] {
            read_until(&mut socket, wanted);
        }
    }
    read_until(&mut socket, &locked.handle);
    read_until(&mut socket, "suspended");
    relay.respond_with(200, r#"{"status":"active","seq":19}"#);
    let wait_for_check = |server: &Server| {
        wait_for("a check", || (operate(server, &["status"])["relays"][0]["seq"] == 19).then_some(()));
    };
    wait_for_check(&server);
    server.kill();
    server.restart();
    let _socket = subscribe(&server, "");
    operate(&server, &["announce", "--force"]);
    wait_for_check(&server);
    assert_eq!(super::newest(&server), 19);
}

#[test]
fn check_relay_compares_revisions_and_statuses() {
    let (folder, relay) = (folder(), Relay::start());
    let mut server = start_with_relay(folder.path(), &relay, false);
    server.restart();
    let account = create(&server, &[]);
    let rev = operate(&server, &["account", "show", &account.did])["rev"].clone();
    let url = super::base(&server);
    let check = |more: &[&str]| highwater([&["pds", "check-relay", "--url", &url], more].concat());
    let respond = |status, body: serde_json::Value| {
        *relay.repo_response.lock().expect("intact") = (status, body.to_string());
    };
    for (status, body, verdict, exit) in [
        (200, serde_json::json!({ "active": true, "rev": "2222222222223" }), "behind", 4),
        (200, serde_json::json!({ "active": false, "status": "throttled" }), "status-differs", 4),
        (404, serde_json::json!({ "error": "RepoNotFound" }), "missing", 4),
        (200, serde_json::json!({ "active": true, "rev": "not a revision" }), "unknown", 5),
        (404, serde_json::json!("no such method"), "unknown", 5),
    ] {
        respond(status, body);
        let output = check(&[&account.handle, "--json"]);
        output.fails(exit, &[]);
        let report: serde_json::Value = serde_json::from_slice(&output.stdout).expect("JSON");
        assert_eq!(report["results"][0]["verdict"], verdict, "{report}");
    }
    respond(200, serde_json::json!({ "active": true, "rev": rev }));
    assert!(check(&[]).ok().contains("current"));
    assert!(check(&[]).stderr.contains("only a `#sync` event"));
    check(&["nobody"]).fails(3, &["no account"]);
    assert!(relay.requests(0).is_some_and(|requests| requests.contains(&format!("repo did={}", account.query()))));
    assert_eq!(super::newest(&server), 3);
}

/// Regression: a cursor that rested behind handled events was a problem from a restart until the next write.
#[test]
fn restart_looks_up_only_the_accounts_after_a_resting_cursor() {
    let (folder, relay) = (folder(), Relay::start());
    relay.respond_with(200, r#"{"status":"idle","seq":4}"#);
    let mut server = start_with_relay(folder.path(), &relay, false);
    server.restart();
    create(&server, &[]);
    let account = create(&server, &[]);
    server.terminate();
    server.restart();
    *relay.repo_response.lock().expect("intact") = (200, r#"{"active":false,"status":"takendown"}"#.to_owned());
    let _socket = subscribe(&server, "?cursor=4");
    wait_for("the checks of half a minute to begin", || relay.requests(4));
    let lookup = wait_for("a lookup", || relay.requests(1)?.into_iter().find(|request| request.starts_with("repo")));
    assert_eq!((lookup, super::newest(&server)), (format!("repo did={}", account.query()), 6));
    wait_for("a notice of the takedown", || status(&server).ok().contains("pds_relay_unconfirmed").then_some(()));
    assert!(operate(&server, &["status"])["relays"][0]["message"].to_string().contains("has not confirmed"));
}

/// Regression: a site that served a page at every path passed for a relay.
#[test]
fn announce_warns_of_a_web_page() {
    let (folder, relay) = (folder(), Relay::start());
    *relay.crawl_body.lock().expect("intact") = "<html>hello</html>";
    let mut server = start_with_relay(folder.path(), &relay, false);
    server.restart();
    let report = operate(&server, &["announce"]);
    assert!(report["relays"][0]["message"].as_str().is_some_and(|why| why.contains("web page")), "{report}");
}

/// Regression: the advised command did nothing for a connected relay that refuses crawl requests.
#[test]
fn announce_probes_a_private_relay() {
    let (folder, relay) = (folder(), Relay::start());
    *relay.crawls_with.lock().expect("intact") = 403;
    relay.respond_with(200, r#"{"status":"active","seq":-1}"#);
    let mut server = start_with_relay(folder.path(), &relay, false);
    server.restart();
    let account = create(&server, &[]);
    let mut socket = subscribe(&server, "");
    highwater(["pds", "announce", "--force", "--url", &super::base(&server)]).fails(1, &["a relay"]);
    read_until(&mut socket, &account.did);
}

/// Regression: it heard nothing until a write.
#[test]
fn relay_that_connects_unasked_hears_of_an_idle_account() {
    let (folder, relay) = (folder(), Relay::start());
    let mut server = Server::new(folder.path());
    server.restart();
    let account = create(&server, &[]);
    server.terminate();
    server.options = ["--pds-relays", &relay.url].map(str::to_owned).to_vec();
    server.restart();
    relay.respond_with(200, r#"{"status":"active","seq":-1}"#);
    let mut socket = subscribe(&server, "");
    read_until(&mut socket, "#account");
    relay.respond_with(200, r#"{"status":"active","seq":4}"#);
    read_until(&mut socket, "#identity");
    read_until(&mut socket, &account.did);
}

/// Regression: after a restart, the problem of a relay that had reconnected and caught up stayed until a write.
#[test]
fn relay_that_catches_up_ends_a_stored_problem() {
    let (folder, relay) = (folder(), Relay::start());
    relay.respond_with(200, r#"{"status":"banned","seq":1}"#);
    *relay.crawls_with.lock().expect("intact") = 403;
    let mut server = start_with_relay(folder.path(), &relay, false);
    server.restart();
    create(&server, &[]);
    wait_for("the problem", || relay_problem(&server));
    highwater(["pds", "announce", "--url", &super::base(&server)]).fails(1, &["a relay"]);
    let message = operate(&server, &["status"])["relays"][0]["message"].to_string();
    assert!(message.contains("has banned") && message.contains("status 403"), "{message}");
    server.terminate();
    server.restart();
    status(&server).fails(5, &[]);
    // An active relay would be sent the accounts, and those events would cause a check.
    relay.respond_with(200, r#"{"status":"idle","seq":3}"#);
    let _socket = subscribe(&server, "?cursor=1");
    wait_for("its end", || relay_problem(&server).is_none().then_some(()));
    assert_eq!(super::newest(&server), 3);
}

/// Regression: a relay that could not resolve a DID dropped the account's posts, and the status showed nothing.
#[test]
fn dropped_account_is_a_notice_and_a_resync_sends_its_identity() {
    let (folder, relay) = (folder(), Relay::start());
    *relay.repo_response.lock().expect("intact") = (404, r#"{"error":"RepoNotFound"}"#.to_owned());
    let mut server = start_with_relay(folder.path(), &relay, false);
    server.restart();
    create(&server, &[]);
    relay.respond_with(200, r#"{"status":"active","seq":3,"accountCount":0}"#);
    wait_for("the announcement", || (super::newest(&server) == 6).then_some(()));
    relay.respond_with(200, r#"{"status":"active","seq":6,"accountCount":1}"#);
    wait_for("a lookup", || relay.requests(0)?.into_iter().find(|request| request.starts_with("repo")));
    wait_for("the notice", || status(&server).ok().contains("DID resolution").then_some(()));
    assert!(status(&server).ok().contains("next: highwater pds announce --resync --yes"));
    let mut socket = subscribe(&server, "?cursor=6");
    assert_eq!(operate(&server, &["announce", "--resync", "--yes"])["frames"], 3);
    read_until(&mut socket, "#identity");
    relay.respond_with(200, r#"{"status":"active","seq":9,"accountCount":1}"#);
    wait_for("its end", || relay_problem(&server).is_none().then_some(()));
}
