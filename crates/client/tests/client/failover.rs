//! Tests when the client retries a request on another node, against scripted nodes on loopback. A *probe* is the
//! client's health check of a node.

use crate::socket::{RECEIPT, append, request_head};
use highwater_client::{BackupClient, Client, From, Options, Outcome, Read, Stream, StreamUrl};
use std::io::Write as _;
use std::net::TcpListener;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

#[derive(Debug, Clone, Copy)]
enum Mode {
    Healthy,
    Slow,
    Paused,
    /// Not ready, and requests hang.
    CutOff,
    /// Not ready, but serves this stream.
    Degraded,
    HangsUp,
    /// Belongs to another cluster.
    Foreign,
    Unavailable(&'static str),
}

struct Node {
    url: String,
    mode: Mutex<Mode>,
    /// Requests other than probes.
    requests: AtomicUsize,
}

impl Node {
    fn start(mode: Mode) -> Arc<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let url = format!("http://{}", listener.local_addr().expect("an address"));
        let node = Arc::new(Self { url, mode: Mutex::new(mode), requests: AtomicUsize::new(0) });
        let shared = node.clone();
        thread::spawn(move || {
            for mut connection in listener.incoming().flatten() {
                let node = shared.clone();
                thread::spawn(move || {
                    while let Some(response) = request_head(&mut connection).and_then(|head| node.respond(&head)) {
                        drop(connection.write_all(response.as_bytes()));
                    }
                });
            }
        });
        node
    }

    fn respond(&self, head: &str) -> Option<String> {
        let probe = head.starts_with("GET /readyz ") || head.starts_with("HEAD ");
        self.requests.fetch_add(usize::from(!probe), Ordering::SeqCst);
        let ok = |id| RECEIPT.replace("OK\r\n", &format!("OK\r\nUrsula-Protocol: 1\r\nUrsula-Cluster-Id: {id}\r\n"));
        let unavailable = |code| {
            let body =
                if head.starts_with("HEAD") { String::new() } else { format!(r#"{{"error":{{"code":"{code}"}}}}"#) };
            format!("HTTP/1.1 503 Unavailable\r\nContent-Length: {}\r\n\r\n{body}", body.len())
        };
        let mode = *self.mode.lock().expect("not poisoned");
        match (mode, probe) {
            (Mode::Paused, _) | (Mode::CutOff, false) => loop {
                thread::park();
            },
            (Mode::CutOff | Mode::Degraded, true) => return Some(unavailable("")),
            (Mode::Unavailable(code), false) => return Some(unavailable(code)),
            (Mode::HangsUp, false) => return None,
            (Mode::Foreign, _) => return Some(ok("other")),
            (Mode::Slow, false) => thread::sleep(Duration::from_millis(3_500)),
            _ => {}
        }
        Some(ok("ours"))
    }
}

/// The timeout is so long that only a probe can end a wait.
fn client(nodes: &[Arc<Node>]) -> Client {
    let list: String = nodes.iter().map(|node| format!("{},", node.url)).collect();
    let client = Client::new(Options { patience: Duration::from_secs(600), ..Options::default() }).expect("a client");
    client.with_nodes(list.parse().expect("valid")).with_cluster_id("ours")
}

fn stream(origin: &str, nodes: &[Arc<Node>]) -> Stream {
    Stream::new(Arc::new(client(nodes)), StreamUrl::parse(&format!("{origin}/v1/stream/app")).expect("valid"))
}

fn cluster(modes: &[Mode]) -> (Vec<Arc<Node>>, Stream) {
    let nodes: Vec<_> = modes.iter().copied().map(Node::start).collect();
    let stream = stream(&nodes[0].url, &nodes);
    (nodes, stream)
}

fn requests(nodes: &[Arc<Node>]) -> Vec<usize> {
    nodes.iter().map(|node| node.requests.load(Ordering::SeqCst)).collect()
}

fn appends(stream: &Stream) -> bool {
    matches!(append(stream, b"four"), Outcome::Done(_))
}

const NO_LEADER: Mode = Mode::Unavailable("NO_LEADER");

#[test]
fn a_write_finds_the_working_node_and_stays_there() {
    let (nodes, stream) = cluster(&[Mode::Paused, Mode::CutOff, NO_LEADER, Mode::Foreign, Mode::Healthy]);
    assert!(appends(&stream) && appends(&stream));
    assert_eq!(requests(&nodes), [0, 0, 1, 0, 2]);
}

#[test]
fn a_write_that_may_have_applied_is_never_resent() {
    let faults = [
        (Mode::HangsUp, 4),
        (Mode::Unavailable("OUTCOME_UNKNOWN"), 4),
        (Mode::Paused, 4),
        (Mode::CutOff, 4),
        (Mode::Paused, 16 << 20),
    ];
    thread::scope(|scope| {
        for (fault, bytes) in faults {
            scope.spawn(move || {
                let (nodes, stream) = cluster(&[Mode::Healthy; 2]);
                assert!(appends(&stream));
                *nodes[0].mode.lock().expect("not poisoned") = fault;
                assert_eq!(append(&stream, &vec![0; bytes]), Outcome::Unknown, "{fault:?}");
                assert_eq!(requests(&nodes), [2, 0], "{fault:?}");
                assert!(appends(&stream));
                assert_eq!(requests(&nodes), [2, 1], "{fault:?}");
            });
        }
    });
}

#[test]
fn a_write_is_refused_only_if_no_node_may_have_applied_it() {
    let (_, stream) = cluster(&[NO_LEADER; 2]);
    assert!(matches!(append(&stream, b"four"), Outcome::Refused(rejection) if rejection.code == "NO_LEADER"));
    let (nodes, stream) = cluster(&[NO_LEADER, Mode::HangsUp, NO_LEADER]);
    assert_eq!(append(&stream, b"four"), Outcome::Unknown);
    assert_eq!(requests(&nodes), [1, 1, 0]);
}

#[test]
fn a_read_moves_on_after_any_failure() {
    let (nodes, stream) = cluster(&[Mode::HangsUp, Mode::CutOff, NO_LEADER, Mode::Foreign, Mode::Healthy]);
    let read = Read { from: From::Start, bytes_max: None, leader: false, incarnation: None, wait_ms: Some(30_000) };
    assert!(stream.read(&read).1.done().is_some());
    assert_eq!(requests(&nodes), [1, 1, 1, 0, 1]);
}

#[test]
fn a_slow_or_degraded_node_is_still_used() {
    for modes in [[Mode::Slow, Mode::Healthy], [Mode::Degraded; 2]] {
        let (nodes, stream) = cluster(&modes);
        assert!(appends(&stream));
        assert_eq!(requests(&nodes), [1, 0]);
    }
}

#[test]
fn backups_and_tls_requests_do_not_fail_over_unsafely() {
    let (nodes, _) = cluster(&[Mode::HangsUp, Mode::Healthy]);
    assert!(BackupClient::new(client(&nodes), &nodes[0].url).digest("1", "file").is_err());
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let secure = stream(&format!("https://{}", listener.local_addr().expect("an address")), &nodes);
    thread::spawn(move || listener.incoming().for_each(drop));
    assert_eq!(secure.head().1.answer.status, 0);
    assert_eq!(requests(&nodes), [1, 0]);
}
