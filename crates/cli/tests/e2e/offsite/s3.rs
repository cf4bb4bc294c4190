//! The S3 client against a strict bucket: Object Lock, no bulk delete, and keys that expire.

use super::{append_and_wait, notes};
use crate::fixture::{ProcessOutput, Server, folder, program, text};
use crate::pds::base;
use axum::body::Bytes;
use axum::http::{HeaderMap, Method, StatusCode, Uri};
use axum::response::{IntoResponse as _, Response};
use std::collections::BTreeMap;
use std::fs;
use std::sync::{Arc, Mutex};

#[derive(Default)]
struct Provider {
    objects: BTreeMap<String, Bytes>,
    key: &'static str,
    is_read_only: bool,
    /// How many of the next reads of packs are throttled.
    throttled: u32,
}

impl Provider {
    fn respond(&mut self, method: &Method, uri: &Uri, headers: &HeaderMap, body: Bytes) -> Response {
        let header = |name| headers.get(name).map_or("", |value| value.to_str().expect("a valid header"));
        let name = uri.path().trim_start_matches("/bucket/");
        // Amazon S3 rejects these headers unless they are signed.
        let signed = Vec::from_iter(header("authorization").split(['=', ';', ',']));
        let must_be_signed =
            |name: &str| ["host", "content-md5", "content-type"].contains(&name) || name.starts_with("x-amz-");
        if !header("authorization").contains(&format!("Credential={}/", self.key))
            || headers.keys().any(|name| must_be_signed(name.as_str()) && !signed.contains(&name.as_str()))
            || (self.is_read_only && method != Method::GET)
        {
            return (StatusCode::FORBIDDEN, "AccessDenied").into_response();
        }
        if let Some(prefix) = uri.query().unwrap_or_default().split('&').find_map(|pair| pair.strip_prefix("prefix=")) {
            let listed = self.objects.iter().filter(|(name, _)| name.starts_with(&prefix.replace("%2F", "/")));
            let time = "<LastModified>2000-01-01T00:00:00Z</LastModified>";
            let rows: String = listed
                .map(|(name, object)| {
                    format!("<Contents><Key>{name}</Key><Size>{}</Size>{time}</Contents>", object.len())
                })
                .collect();
            return format!("<ListBucketResult>{rows}</ListBucketResult>").into_response();
        }
        match *method {
            Method::PUT if header("content-md5").len() == 24 => drop(self.objects.insert(name.to_owned(), body)),
            Method::DELETE => drop(self.objects.remove(name)),
            Method::GET if self.throttled > 0 && name.contains("/packs/") => {
                self.throttled -= 1;
                return (StatusCode::SERVICE_UNAVAILABLE, "SlowDown").into_response();
            }
            Method::GET => {
                let Some(object) = self.objects.get(name) else { return StatusCode::NOT_FOUND.into_response() };
                let (first, last) =
                    header("range").trim_start_matches("bytes=").split_once('-').expect("a valid header");
                let (first, last) = (
                    first.parse().expect("a valid header"),
                    (object.len() - 1).min(last.parse().expect("a valid header")),
                );
                let range = [("content-range", format!("bytes {first}-{last}/{}", object.len()))];
                return (StatusCode::PARTIAL_CONTENT, range, object.slice(first..=last)).into_response();
            }
            _ => return StatusCode::BAD_REQUEST.into_response(),
        }
        [("etag", "\"0\"")].into_response()
    }
}

#[test]
fn a_strict_provider_is_backed_up_to_and_restored_from() {
    let provider = Arc::new(Mutex::new(Provider { is_read_only: true, ..Provider::default() }));
    let shared = Arc::clone(&provider);
    let router = axum::Router::new().fallback(move |method: Method, uri: Uri, headers: HeaderMap, body: Bytes| {
        std::future::ready(shared.lock().unwrap().respond(&method, &uri, &headers, body))
    });
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).unwrap();
    let endpoint: &str = format!("http://{}", listener.local_addr().unwrap()).leak();
    runtime.spawn(highwater_http::serve(listener, router, Default::default(), std::future::pending()));
    let folder = folder();
    let credentials: &str = folder.path().join("credentials").display().to_string().leak();
    let rotate = |key| {
        fs::write(credentials, format!("[default]\naws_access_key_id = {key}\naws_secret_access_key = secret\n"))
            .unwrap();
        provider.lock().unwrap().key = key;
    };
    rotate("first");
    let mut server = Server::new(folder.path());
    server.options =
        ["--offsite=s3://bucket/backup", "--offsite-unencrypted", "--offsite-interval=100ms"].map(str::to_owned).into();
    server.environment = vec![
        ("AWS_ACCESS_KEY_ID", "of-another-provider"),
        ("AWS_SECRET_ACCESS_KEY", "secret"),
        ("AWS_ALLOW_HTTP", "true"),
        ("AWS_METADATA_ENDPOINT", endpoint),
        ("HIGHWATER_OFFSITE_AWS_ENDPOINT_URL", endpoint),
        ("HIGHWATER_OFFSITE_AWS_SHARED_CREDENTIALS_FILE", credentials),
        // As in an image without certificates.
        ("SSL_CERT_FILE", "/dev/null"),
        ("SSL_CERT_DIR", ""),
    ];
    let mut refused = Server::command(&server.data, 0);
    ProcessOutput::of(refused.args(&server.options).envs(server.environment.clone()), b"").fails(5, &["AccessDenied"]);
    let mut check = program(env!("CARGO_BIN_EXE_highwater"));
    check.args(["check-config", "--listen", "127.0.0.1:0", "--data"]).arg(&server.data).args(&server.options);
    let checked = ProcessOutput::of(check.envs(server.environment.clone()), b"");
    checked.ok();
    assert!(checked.stderr.contains("AccessDenied"), "{}", checked.stderr);
    assert!(!server.data.exists());

    provider.lock().unwrap().is_read_only = false;
    server.restart();
    assert!(!provider.lock().unwrap().objects.contains_key("backup/offsite-probe"));
    rotate("second");
    append_and_wait(&base(&server), "one");
    server.kill();
    fs::remove_dir_all(&server.data).unwrap();
    provider.lock().unwrap().throttled = 12;
    let mut restore = program(env!("CARGO_BIN_EXE_highwater"));
    restore.args(["restore", "s3://bucket/backup", "--data", text(&server.data)]).envs(server.environment.clone());
    ProcessOutput::of(&mut restore, b"").ok();
    server.restart();
    assert_eq!(notes(&server), "one");
}
