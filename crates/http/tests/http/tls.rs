//! TLS and certificate reloading.

use crate::test_node::TestNode;
use crate::wire::{RawResponse, Server, request};
use axum::body::Body;
use axum::http::Request;
use highwater_base::Millis;
use highwater_http::{CertificateStatus, HttpOptions, ListenerPolicy, Reloaded, Tls, TlsError};
use http_body_util::BodyExt;
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

const PATH: &str = "/v1/stream/a";

/// A time in 2026 at which the test certificates are valid.
const NOW: Millis = Millis(1_790_000_000_000);

const TEXT: (&str, &str) = ("content-type", "text/plain");

/// A directory with a regenerable certificate and key for `localhost`.
struct CertificateFiles {
    folder: tempfile::TempDir,
}

impl CertificateFiles {
    fn new() -> Self {
        let pair = Self { folder: tempfile::tempdir().expect("a folder") };
        pair.renew();
        pair
    }

    fn certificate(&self) -> PathBuf {
        self.folder.path().join("server.pem")
    }

    fn key(&self) -> PathBuf {
        self.folder.path().join("server.key")
    }

    /// Writes another pair, and gives the certificate in PEM form.
    fn renew(&self) -> String {
        let created = rcgen::generate_simple_self_signed(vec!["localhost".to_owned()]).expect("a certificate");
        fs::write(self.certificate(), created.cert.pem()).expect("written");
        fs::write(self.key(), created.signing_key.serialize_pem()).expect("written");
        created.cert.pem()
    }

    /// Like [`Self::renew`], with a validity period given as dates.
    fn renew_for(&self, from: (i32, u8, u8), until: (i32, u8, u8)) -> String {
        let mut parameters = rcgen::CertificateParams::new(vec!["localhost".to_owned()]).expect("a name");
        parameters.not_before = rcgen::date_time_ymd(from.0, from.1, from.2);
        parameters.not_after = rcgen::date_time_ymd(until.0, until.1, until.2);
        let key = rcgen::KeyPair::generate().expect("a key");
        let created = parameters.self_signed(&key).expect("a certificate");
        fs::write(self.certificate(), created.pem()).expect("written");
        fs::write(self.key(), key.serialize_pem()).expect("written");
        created.pem()
    }

    fn pem(&self) -> String {
        fs::read_to_string(self.certificate()).expect("readable")
    }

    fn load(&self) -> Tls {
        Tls::load(self.certificate(), self.key()).expect("the certificate and key should match")
    }
}

fn start(pair: &CertificateFiles, options: HttpOptions) -> (Server, Tls) {
    let tls = pair.load();
    (
        Server::with_policy(
            TestNode::on(highwater_disk::SimDisk::new(1), 8 << 20),
            options,
            ListenerPolicy::default(),
            Some(tls.clone()),
        ),
        tls,
    )
}

/// A client configuration that trusts only `pem`.
fn client(pem: &str, versions: &[&'static rustls::SupportedProtocolVersion], alpn: &[&[u8]]) -> Arc<ClientConfig> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(pem.as_bytes()).expect("a certificate")).expect("it can be trusted");
    #[expect(deprecated, reason = "`deny.toml` says why TLS uses ring")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder = ClientConfig::builder_with_provider(provider).with_protocol_versions(versions).expect("versions");
    let mut config = builder.with_root_certificates(roots).with_no_client_auth();
    config.alpn_protocols = alpn.iter().map(|name| name.to_vec()).collect();
    Arc::new(config)
}

/// The metrics of a server with TLS.
pub fn metrics() -> String {
    let pair = CertificateFiles::new();
    let (server, _) = start(&pair, HttpOptions::default());
    let mut stream = trusting(&server, &pair.pem()).expect("a handshake");
    stream.write_all(&request("GET", "/metrics", &[], b"")).expect("it is taken");
    RawResponse::try_read(&mut stream, "GET").expect("an answer").text()
}

type TlsStream = StreamOwned<ClientConnection, TcpStream>;

fn connect(server: &Server, config: Arc<ClientConfig>) -> Result<TlsStream, String> {
    let name = ServerName::try_from("localhost").expect("a name");
    let connection = ClientConnection::new(config, name).map_err(|error| error.to_string())?;
    let mut stream = StreamOwned::new(connection, server.connect());
    stream.conn.complete_io(&mut stream.sock).map_err(|error| error.to_string())?;
    Ok(stream)
}

fn trusting(server: &Server, pem: &str) -> Result<TlsStream, String> {
    connect(server, client(pem, rustls::ALL_VERSIONS, &[]))
}

fn exchange(stream: &mut TlsStream, method: &str, headers: &[(&str, &str)], body: &[u8]) -> RawResponse {
    stream.write_all(&request(method, PATH, headers, body)).expect("it is taken");
    RawResponse::try_read(stream, method).expect("a whole answer")
}

#[test]
fn http1_over_tls_works_and_uses_https_urls() {
    let pair = CertificateFiles::new();
    let (server, _) = start(&pair, HttpOptions::default());
    for version in [&rustls::version::TLS13, &rustls::version::TLS12] {
        let mut stream = connect(&server, client(&pair.pem(), &[version], &[b"http/1.1"])).expect("a handshake");
        assert_eq!(stream.conn.alpn_protocol(), Some(&b"http/1.1"[..]));
        let created = exchange(&mut stream, "PUT", &[TEXT, ("host", "localhost:9")], b"");
        assert_eq!(created.header("location"), Some("https://localhost:9/v1/stream/a"));
        assert_eq!(exchange(&mut stream, "POST", &[TEXT], &vec![b'x'; 4 << 20]).status, 204);
        assert_eq!(exchange(&mut stream, "GET", &[], b"").body.len(), 4 << 20);
        assert_eq!(exchange(&mut stream, "DELETE", &[], b"").status, 204);
    }
}

#[test]
fn http2_is_negotiated_by_alpn() {
    let pair = CertificateFiles::new();
    let (server, _) = start(&pair, HttpOptions::default());
    let config = client(&pair.pem(), rustls::ALL_VERSIONS, &[b"h2", b"http/1.1"]);
    server.runtime.block_on(async {
        let socket = tokio::net::TcpStream::connect(server.address).await.expect("the server listens");
        let name = ServerName::try_from("localhost").expect("a name");
        let stream = tokio_rustls::TlsConnector::from(config).connect(name, socket).await.expect("a handshake");
        assert_eq!(stream.get_ref().1.alpn_protocol(), Some(&b"h2"[..]));
        let (mut sender, connection) =
            hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await.expect("HTTP/2");
        tokio::spawn(connection);
        let build = |method: &str, body: Vec<u8>| {
            let uri = format!("https://localhost{PATH}");
            let request = Request::builder().method(method).uri(uri).header("content-type", "text/plain");
            request.body(Body::from(body)).expect("a request")
        };
        let created = sender.send_request(build("PUT", vec![b'x'; 1 << 20])).await.expect("an answer");
        assert_eq!(created.headers()["location"], "https://localhost/v1/stream/a");
        let read = sender.send_request(build("GET", vec![])).await.expect("an answer");
        assert_eq!(read.into_body().collect().await.expect("a body").to_bytes().len(), 1 << 20);
    });
}

/// A restart would end every long poll and SSE response.
#[test]
fn certificate_reload_drops_no_connection() {
    let pair = CertificateFiles::new();
    let (server, tls) = start(&pair, HttpOptions::default());
    let old = pair.pem();
    let mut before = trusting(&server, &old).expect("the first certificate");
    assert_eq!(exchange(&mut before, "PUT", &[TEXT], b"kept").status, 201);
    assert!(matches!(tls.reload(NOW), Reloaded::Unchanged));
    let new = pair.renew();
    assert!(trusting(&server, &new).is_err(), "nothing was taken yet");
    assert!(matches!(tls.reload(NOW), Reloaded::Changed));
    assert!(trusting(&server, &old).is_err(), "new connections get the new one");
    let mut after = trusting(&server, &new).expect("the new certificate");
    assert_eq!(exchange(&mut after, "GET", &[], b"").text(), "kept");
    assert_eq!(exchange(&mut before, "GET", &[], b"").text(), "kept", "the connection from before goes on");
}

#[test]
fn unusable_pair_is_ignored_and_reported_once() {
    let pair = CertificateFiles::new();
    let (server, tls) = start(&pair, HttpOptions::default());
    let old = pair.pem();
    let key = fs::read(pair.key()).expect("readable");
    let certificate = fs::read(pair.certificate()).expect("readable");
    let other = CertificateFiles::new();
    type FaultCase<'a> = (&'a str, Box<dyn Fn() + 'a>, fn(&TlsError) -> bool);
    let fault_cases: [FaultCase<'_>; 5] = [
        ("half of a renewal", Box::new(|| drop(fs::copy(other.certificate(), pair.certificate()))), |error| {
            matches!(error, TlsError::Unusable { .. })
        }),
        ("no certificate", Box::new(|| fs::write(pair.certificate(), b"").expect("written")), |error| {
            matches!(error, TlsError::NoCertificate(_))
        }),
        ("no key", Box::new(|| fs::write(pair.key(), b"not PEM").expect("written")), |error| {
            matches!(error, TlsError::NoKey(_))
        }),
        (
            "broken PEM",
            Box::new(|| fs::write(pair.certificate(), &certificate[..certificate.len() / 2]).expect("written")),
            |error| matches!(error, TlsError::NoCertificate(_)),
        ),
        ("a missing file", Box::new(|| fs::remove_file(pair.key()).expect("removed")), |error| {
            matches!(error, TlsError::Unreadable { .. })
        }),
    ];
    for (what, inject_fault, expected) in fault_cases {
        inject_fault();
        let reloaded = tls.reload(NOW);
        assert!(matches!(&reloaded, Reloaded::Refused(error) if expected(error)), "{what}: {reloaded:?}");
        assert!(matches!(tls.reload(NOW), Reloaded::RefusedBefore), "{what}: reported once");
        trusting(&server, &old).unwrap_or_else(|error| panic!("{what}: the old certificate stays: {error}"));
        fs::write(pair.certificate(), &certificate).expect("written");
        fs::write(pair.key(), &key).expect("written");
        assert!(matches!(tls.reload(NOW), Reloaded::Unchanged), "{what}: restoring the old pair should change nothing");
    }
}

/// Regression: a faulty or misdated renewal replaced a valid certificate.
#[test]
fn invalid_renewal_does_not_replace_a_valid_certificate() {
    let pair = CertificateFiles::new();
    pair.renew_for((2026, 1, 1), (2027, 1, 1));
    let tls = pair.load();
    let now = |year: i32, month: u64| Millis((u64::try_from(year - 1970).expect("later") * 12 + month) * 2_629_800_000);
    let refused = |reloaded: &Reloaded, expected: CertificateStatus| matches!(reloaded, Reloaded::Refused(TlsError::NotInForce { standing, .. }) if *standing == expected);
    pair.renew_for((2025, 1, 1), (2026, 1, 1));
    assert!(refused(&tls.reload(now(2026, 6)), CertificateStatus::Expired));
    assert!(matches!(tls.reload(now(2026, 6)), Reloaded::RefusedBefore), "reported once");
    pair.renew_for((2026, 9, 1), (2027, 9, 1));
    assert!(refused(&tls.reload(now(2026, 6)), CertificateStatus::NotYet));
    assert!(
        matches!(tls.reload(now(2026, 10)), Reloaded::Changed),
        "the certificate should be loaded once it is valid"
    );
    pair.renew_for((2025, 1, 1), (2026, 2, 1));
    assert!(
        matches!(tls.reload(now(2028, 1)), Reloaded::Changed),
        "neither is valid, so the operator's new one is used"
    );
}

/// Reading a pipe would block forever and prevent shutdown.
#[test]
fn only_regular_files_are_read_as_certificates() {
    let pair = CertificateFiles::new();
    let tls = pair.load();
    fs::remove_file(pair.certificate()).expect("removed");
    fs::create_dir(pair.certificate()).expect("made");
    assert!(matches!(tls.reload(NOW), Reloaded::Refused(TlsError::NoFile(_))));
    fs::remove_dir(pair.certificate()).expect("removed");
    let large = fs::File::create(pair.certificate()).expect("made");
    large.set_len(2 << 20).expect("it grows");
    assert!(matches!(tls.reload_now(NOW), Reloaded::Refused(TlsError::NoFile(_))));
}

/// Operators who do not read the log must still see when the certificate expires.
#[test]
fn certificate_expiry_is_in_status_and_metrics() {
    let pair = CertificateFiles::new();
    // The client checks the validity period against the real date.
    let pem = pair.renew_for((2020, 1, 1), (2200, 1, 1));
    let (server, _) = start(&pair, HttpOptions::default());
    let get = |target: &str| {
        let mut stream = trusting(&server, &pem).expect("a handshake");
        stream.write_all(&request("GET", target, &[], b"")).expect("it is taken");
        RawResponse::try_read(&mut stream, "GET").expect("an answer").text()
    };
    let metrics = get("/metrics");
    let file = pair.certificate().display().to_string();
    let expected = format!("highwater_tls_certificate_expires_seconds{{file=\"{file}\"}} 7258118400\n");
    assert!(metrics.contains(&expected), "{metrics}");
    let status: serde_json::Value = serde_json::from_str(&get("/v1/admin/status")).expect("JSON");
    let reported = &status["http"]["certificates"][0];
    assert_eq!(
        (reported["file"].as_str(), reported["until_ms"].as_u64()),
        (Some(file.as_str()), Some(7_258_118_400_000))
    );
    assert_eq!(reported["state"], "in_force", "{reported}");
}

#[test]
fn changed_files_are_reloaded_without_a_signal() {
    let pair = CertificateFiles::new();
    let (server, _) = start(&pair, HttpOptions { tls_watch_ms: 20, ..HttpOptions::default() });
    let new = pair.renew();
    let start = Instant::now();
    while trusting(&server, &new).is_err() {
        assert!(start.elapsed() < Duration::from_secs(10), "the new certificate was never taken");
        std::thread::sleep(Duration::from_millis(20));
    }
}

#[test]
fn stalled_handshake_times_out() {
    let pair = CertificateFiles::new();
    let (server, _) = start(&pair, HttpOptions { handshake_ms_max: 100, ..HttpOptions::default() });
    for opening in [&b""[..], &[22, 3, 1, 2]] {
        let mut stream = server.connect();
        stream.write_all(opening).expect("it is taken");
        let begun = Instant::now();
        let mut rest = Vec::new();
        stream.read_to_end(&mut rest).ok();
        assert!(begun.elapsed() < Duration::from_secs(5), "{opening:?}");
    }
    trusting(&server, &pair.pem()).expect("others go on");
}

/// A client downgraded to plain HTTP would send its key unencrypted.
#[test]
fn tls_listener_rejects_plaintext_and_old_versions() {
    let pair = CertificateFiles::new();
    let (server, _) = start(&pair, HttpOptions::default());
    let mut plain = server.connect();
    plain.write_all(&request("GET", "/healthz", &[], b"")).expect("it is taken");
    let mut answer = Vec::new();
    plain.read_to_end(&mut answer).ok();
    assert!(!answer.starts_with(b"HTTP/"), "{answer:?}");
    // A TLS 1.1 ClientHello, with no extension that offers a newer version.
    let suites = [0, 2, 0xc0, 0x13];
    let body = [&[3, 2][..], &[7; 32], &[0], &suites, &[1, 0]].concat();
    let length = u16::try_from(body.len()).expect("it is short");
    let hello = [&[1, 0][..], &length.to_be_bytes(), &body].concat();
    let record = [&[22, 3, 2][..], &u16::try_from(hello.len()).expect("it is short").to_be_bytes(), &hello].concat();
    let mut old = server.connect();
    old.write_all(&record).expect("it is taken");
    let mut answer = Vec::new();
    old.read_to_end(&mut answer).ok();
    // A fatal alert: protocol_version, or handshake_failure.
    assert!(matches!(answer.as_slice(), [21, _, _, 0, 2, 2, 70 | 40]), "{answer:?}");
}

#[test]
fn shutdown_ends_tls_handshakes_and_connections() {
    let pair = CertificateFiles::new();
    let (mut server, _) = start(&pair, HttpOptions::default());
    let _shaking = server.connect();
    let mut idle = trusting(&server, &pair.pem()).expect("a handshake");
    assert_eq!(exchange(&mut idle, "PUT", &[TEXT], b"").status, 201);
    let begun = Instant::now();
    server.stop();
    assert!(begun.elapsed() < Duration::from_secs(3), "{:?}", begun.elapsed());
    let mut rest = Vec::new();
    idle.read_to_end(&mut rest).ok();
    assert_eq!(rest, b"");
}
