//! Tests what a server does and reports when its clock is wrong, it runs short of file descriptors, or its peers fail.

use crate::fixture::{Server, WAIT_TIMEOUT, folder, highwater, text, wait_for};
use crate::lab::Lab;
use crate::shim::{self, Injected};
use serde_json::{Value, json};
use ureq::http::{Request, Response};

pub fn send(method: &str, url: &str, headers: &[(&str, &str)], body: &str) -> Response<String> {
    let config = ureq::Agent::config_builder().http_status_as_error(false).timeout_global(Some(WAIT_TIMEOUT));
    let mut request = Request::builder().method(method).uri(url).header("content-type", "application/json");
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    let response = config.build().new_agent().run(request.body(body).expect("a request")).expect("a response");
    response.map(|mut body| body.read_to_string().expect("a body"))
}

fn get(url: &str) -> Response<String> {
    send("GET", url, &[], "")
}

fn get_json(url: &str) -> Value {
    serde_json::from_str(get(url).body()).expect("JSON")
}

#[test]
#[first_tier(MinorityLossIsSafe)]
fn a_single_node_deletes_nothing_by_a_clock_that_jumped_until_it_is_accepted() {
    let folder = folder();
    let mut server = Server::new(folder.path());
    server.preload = Some(shim::build(folder.path()));
    server.restart();
    let (base, stream) = (format!("http://127.0.0.1:{}", server.port), server.url("a/s"));
    assert_eq!(send("PUT", &stream, &[("Stream-TTL", "3600")], "[1]").status(), 201);
    highwater(["queue", "create", "jobs", "--url", &base]).ok();
    assert_eq!(send("POST", &format!("{base}/v1/queues/jobs/messages"), &[], r#"{"body":"m"}"#).status(), 201);
    let kept = || {
        (
            send("HEAD", &stream, &[], "").status() == 200,
            get_json(&format!("{base}/v1/queues/jobs/stats"))["ready"] == 1,
        )
    };

    let _jump = Injected::clock_ahead(&server.data);
    let recorded = server.data.join("clock-jump");
    wait_for("the jump to be recorded", || recorded.exists().then_some(()));
    server.kill();
    server.restart();
    wait_for("the spool", || get(&format!("{base}/v1/queues/jobs/stats")).status().is_success().then_some(()));
    highwater(["status", &base]).fails(5, &["5days ahead", "highwater clock accept"]);
    let metrics = get(&format!("{base}/metrics"));
    assert!(metrics.body().contains("highwater_clock_confirmed 0"));
    let date = httpdate::parse_http_date(metrics.headers()["date"].to_str().expect("text")).expect("a date");
    assert!(date < std::time::SystemTime::now() + WAIT_TIMEOUT, "the Date header follows the wrong clock");
    assert_eq!(kept(), (true, true));

    assert!(highwater(["clock", "accept", "--url", &base]).ok().contains("5days ahead"));
    wait_for("the stream to expire", || (!kept().0 && !recorded.exists()).then_some(()));
    // No consumer could run in the days that the clock skipped.
    let overdue = || get_json(&format!("{base}/v1/queues/jobs/stats"))["overdue"] == 1;
    wait_for("the message to be overdue", || overdue().then_some(()));
    assert_eq!(kept(), (false, true));
    highwater(["status", &base]).fails(5, &["jobs"]);
    highwater(["queue", "purge", "jobs", "--yes", "--url", &base]).ok();
    highwater(["status", &base]).ok();
}

#[test]
fn recovery_on_the_node_with_a_wrong_clock_deletes_nothing() {
    let folder = folder();
    let lab = Lab::with_shim(folder.path());
    assert_eq!(send("PUT", &format!("{}/v1/stream/a/s", lab.urls[0]), &[("Stream-TTL", "3600")], "[1]").status(), 201);
    lab.healthy();
    let _jump = Injected::clock_ahead(&lab.data(1));
    wait_for("the jump to be recorded", || lab.data(1).join("clock-jump").exists().then_some(()));
    for node in 1..=3 {
        lab.act("kill", node);
    }
    highwater(["cluster", "recover", "--data", text(&lab.data(1)), "--from", text(&lab.data(2)), "--accept-loss"]).ok();

    let mut server = Server::new(folder.path());
    server.data = lab.data(1);
    server.preload = Some(shim::build(folder.path()));
    server.restart();
    highwater(["status", &format!("http://127.0.0.1:{}", server.port)]).fails(5, &["5days ahead"]);
    assert_eq!(send("HEAD", &server.url("a/s"), &[], "").status(), 200);
}

/// The true time here is five days ahead, so node 1's clock is behind its own last write.
#[test]
fn a_clock_that_went_back_during_an_outage_expires_no_new_data() {
    let folder = folder();
    let lab = Lab::with_shim(folder.path());
    lab.healthy();
    for node in 1..=3 {
        lab.act("kill", node);
    }
    let _others = [2, 3].map(|node| Injected::clock_ahead(&lab.data(node)));
    let true_time = std::time::SystemTime::now() + std::time::Duration::from_secs(5 * 86_400);
    let state = std::fs::read_dir(lab.data(1).join("wal")).expect("the WAL").flatten().next().expect("a file");
    std::fs::File::open(state.path()).and_then(|file| file.set_modified(true_time)).expect("a new time");
    std::thread::scope(|scope| {
        scope.spawn(|| lab.act("start", 1));
        lab.act("start", 2);
    });
    let stream = lab.stream(2, "a/s");
    wait_for("a write", || send("PUT", &stream, &[("Stream-TTL", "3600")], "[1]").status().is_success().then_some(()));
    lab.act("start", 3);
    lab.healthy();
    assert_eq!(send("HEAD", &stream, &[], "").status(), 200);
}

/// The true time here is five days ahead, so node 1's clock is behind while it runs.
#[test]
fn a_clock_that_was_behind_before_an_outage_expires_no_new_data() {
    let folder = folder();
    let lab = Lab::with_shim(folder.path());
    let _others = [2, 3].map(|node| Injected::clock_ahead(&lab.data(node)));
    wait_for("the lag to be recorded", || lab.data(1).join("clock-jump").exists().then_some(()));
    wait_for("the majority's time", || {
        [2, 3].iter().all(|node| !lab.data(*node).join("clock-jump").exists()).then_some(())
    });
    for node in 1..=3 {
        lab.act("kill", node);
    }
    std::thread::scope(|scope| {
        scope.spawn(|| lab.act("start", 1));
        lab.act("start", 2);
    });
    let stream = lab.stream(2, "a/s");
    wait_for("a write", || send("PUT", &stream, &[("Stream-TTL", "3600")], "[1]").status().is_success().then_some(()));
    lab.act("start", 3);
    lab.healthy();
    assert_eq!(send("HEAD", &stream, &[], "").status(), 200);
}

#[test]
fn spools_beyond_the_limit_on_open_files_are_refused() {
    let folder = folder();
    let mut server = Server::new(folder.path());
    server.open_files = Some("640:640");
    server.restart();
    let base = format!("http://127.0.0.1:{}", server.port);
    let spools = format!("{base}/v1/spools");
    let create = |number: u64| {
        send("POST", &spools, &[], &json!({ "name": format!("s{number}"), "numReplicas": 1, "numSync": 0 }).to_string())
    };
    let max = get_json(&format!("{base}/v1/admin/status"))["node"]["spool_copies_max"].as_u64().expect("a limit");
    let responses = std::thread::scope(|scope| {
        let threads = Vec::from_iter((0..max + 4).map(|number| scope.spawn(move || create(number))));
        Vec::from_iter(threads.into_iter().map(|thread| thread.join().expect("a response")))
    });
    let (created, refused): (Vec<_>, Vec<_>) = (0..).zip(responses).partition(|(_, response)| response.status() == 201);
    assert_eq!(created.len() as u64, max, "{refused:?}");
    assert!(refused.iter().all(|(_, response)| response.body().contains("open files")), "{refused:?}");
    // A spool's replica opens shortly after the response to its creation.
    let unhealthy = wait_for("the copies", || Some(highwater(["status", &base])).filter(|ran| ran.status != 0));
    unhealthy.fails(5, &["new ones are refused"]);

    assert_eq!(send("DELETE", &format!("{spools}/s{}", created[0].0), &[], "").status(), 204);
    assert_eq!(create(refused[0].0).status(), 201);
}

#[test]
fn status_shows_a_blocked_drain_and_works_without_a_majority() {
    let folder = folder();
    let mut lab = Lab::start(folder.path());
    let key =
        lab.run(1, &["key", "create", "--scopes", "admin", "--json"]).json()["key"].as_str().expect("a key").to_owned();
    let bearer = format!("Bearer {key}");
    let authorized = [("authorization", bearer.as_str())];
    lab.key = Some(key);
    let cluster = || lab.run(1, &["cluster", "status", "--json"]).json();
    wait_for("the protocol version", || (cluster()["protocol"] == 10).then_some(()));

    // Node 2 cannot leave while the groups need its vote.
    lab.act("kill", 3);
    let drain = format!("{}/v1/admin/nodes/2/drain", lab.url(1));
    wait_for("the drain", || {
        send("POST", &drain, &authorized, r#"{"force":true}"#).status().is_success().then_some(())
    });
    wait_for("the reason", || {
        cluster()["nodes"][1]["drain_blocked"].as_str()?.contains("node 3, which is down").then_some(())
    });
    assert_eq!(lab.run(1, &["cluster", "drain", "2", "--cancel", "--json"]).json()["nodes"][1]["state"], "active");

    lab.act("kill", 2);
    let serving = || {
        let metrics = send("GET", &format!("{}/metrics", lab.url(1)), &authorized, "");
        assert_eq!(metrics.status(), 200);
        !metrics.body().contains("highwater_groups_serving 0\n")
    };
    wait_for("no group to serve", || (!serving()).then_some(()));
    lab.run(1, &["status"]).fails(5, &["outage"]);

    // A node that starts without a majority has no current keys.
    lab.act("kill", 1);
    lab.act("start", 1);
    assert!(!serving());
    assert_eq!(cluster()["healthy"], false);
    assert_eq!(get(&format!("{}/metrics", lab.url(1))).status(), 401);
    assert_eq!(send("GET", &lab.stream(1, "a/s"), &authorized, "").status(), 503);
}
