//! Machines that share a URL on S3, in a directory or on a server.

use super::site::{ROWS, Running};
use crate::content::{SHELL, stock};
use crate::fixture::{ProcessOutput, Server, folder, program, text};
use crate::strict_bucket::StrictBucket;
use crate::tcp_proxy::{self, Verdict};
use serde_json::json;
use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex};
use std::time::Duration;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    S3,
    Folder,
    Server,
}

enum Holder {
    S3(StrictBucket),
    Folder,
    Server(Box<Server>),
}

/// Faults on the way to S3 or to the server.
#[derive(Default)]
pub struct Link {
    /// A connection hangs once it has sent 200 kB.
    pub stalls_uploads: AtomicBool,
    /// The same, but it continues afterwards.
    pub holds_uploads: AtomicBool,
    /// Each connection sends a megabyte a second.
    pub is_slow: AtomicBool,
    /// Every request takes this much longer.
    pub delay_ms: AtomicU64,
    /// Each write to the stream of `app.db` loses its connection.
    pub refuses_commits: AtomicBool,
    /// How many of those writes have passed.
    pub commit_writes: AtomicU64,
    /// Unless this is 0, a write beyond that many waits.
    pub commit_writes_max: AtomicU64,
    /// The first request that begins so sets the flag, and waits until this is `None`.
    pub held_request: Mutex<Option<(&'static str, bool)>>,
    /// Each request that begins so loses its connection.
    pub refused_request: Mutex<Option<&'static str>>,
    /// This many of the next responses become the 404 of a proxy that has no server.
    pub unrouted: AtomicU64,
    pub listing_delay_ms: AtomicU64,
    pub listings: AtomicU64,
    /// This many of the next listings of a directory lose their connection.
    pub failing_listings: AtomicU64,
}

impl Link {
    fn lead_to(self: &Arc<Self>, port: u16) -> String {
        let link = self.clone();
        let request = move |sent: &mut usize, bytes: &mut [u8]| {
            *sent += bytes.len();
            std::thread::sleep(Duration::from_millis(link.delay_ms.load(SeqCst)));
            if link.is_slow.load(SeqCst) {
                std::thread::sleep(Duration::from_micros(bytes.len() as u64));
            }
            if bytes.starts_with(b"GET /bucket?") {
                link.listings.fetch_add(1, SeqCst);
                std::thread::sleep(Duration::from_millis(link.listing_delay_ms.load(SeqCst)));
            }
            let lists_folders = bytes.starts_with(b"GET /bucket?delimiter") || bytes.starts_with(b"GET /v1/databases?");
            if lists_folders && link.failing_listings.load(SeqCst) > 0 {
                link.failing_listings.fetch_sub(1, SeqCst);
                return Verdict::Close;
            }
            let target = String::from_utf8_lossy(bytes.split(|byte| *byte == b'\r').next().unwrap_or_default());
            let is_commit = (target.starts_with("PUT ") || target.starts_with("POST ")) && target.contains("/app.db");
            let is_refused = link.refused_request.lock().expect("no panic").is_some_and(|it| target.starts_with(it));
            if is_refused || (is_commit && link.refuses_commits.load(SeqCst)) {
                return Verdict::Close;
            }
            link.commit_writes.fetch_add(is_commit.into(), SeqCst);
            while is_commit && (1..link.commit_writes.load(SeqCst)).contains(&link.commit_writes_max.load(SeqCst)) {
                std::thread::sleep(Duration::from_millis(20));
            }
            let held = || link.held_request.lock().expect("no panic");
            let is_first =
                |(start, has_come): &mut (&str, bool)| target.starts_with(*start) && !std::mem::replace(has_come, true);
            let is_held = held().as_mut().is_some_and(is_first);
            while is_held && held().is_some() {
                std::thread::sleep(Duration::from_millis(20));
            }
            while link.holds_uploads.load(SeqCst) && *sent > 200_000 {
                std::thread::sleep(Duration::from_millis(20));
            }
            if link.stalls_uploads.load(SeqCst) && *sent > 200_000 { Verdict::Stall } else { Verdict::Pass }
        };
        let link = self.clone();
        let response = move |_: &mut usize, bytes: &mut [u8]| {
            if bytes.starts_with(b"HTTP/1.1 2")
                && link.unrouted.try_update(SeqCst, SeqCst, |left| left.checked_sub(1)).is_ok()
            {
                let page = b"HTTP/1.1 404 Not Found\r\nConnection: close\r\nContent-Length: 0\r\n\r\n";
                bytes[..page.len()].copy_from_slice(page);
            }
            Verdict::Pass
        };
        format!("http://127.0.0.1:{}", tcp_proxy::start(port, request, response))
    }
}

pub struct Place {
    holder: Holder,
    folder: tempfile::TempDir,
    environment: Vec<(&'static str, &'static str)>,
    pub link: Arc<Link>,
    pub url: String,
    /// Nothing listens there if the place is a bucket.
    pub server_url: String,
}

impl Place {
    pub fn new(kind: Kind) -> Self {
        let (folder, link) = (folder(), Arc::new(Link::default()));
        let mut environment = Vec::new();
        let (url, holder) = match kind {
            Kind::S3 => {
                let bucket = StrictBucket::start();
                let port = bucket.endpoint.rsplit(':').next().and_then(|port| port.parse().ok()).expect("a port");
                environment = bucket.environment(&[("AWS_ENDPOINT_URL_S3", link.lead_to(port).leak())]);
                ("s3://bucket/app".to_owned(), Holder::S3(bucket))
            }
            Kind::Folder => (format!("file://{}/replica/app", folder.path().display()), Holder::Folder),
            Kind::Server => {
                let server = Server::start(folder.path());
                (format!("{}/v1/stream/apps/app", link.lead_to(server.port)), Holder::Server(Box::new(server)))
            }
        };
        let server_url = match url.split_once("/v1/") {
            Some((server, _)) => server.to_owned(),
            None => format!("http://127.0.0.1:{}", crate::fixture::free_port()),
        };
        Self { holder, folder, environment, link, url, server_url }
    }

    /// A server without any key accepts every request.
    pub fn require_key(&mut self) {
        let Holder::Server(server) = &mut self.holder else { return };
        server.terminate();
        let key = crate::fixture::highwater(["key", "create", "--data", text(&server.data), "--scopes", "admin"]).ok();
        server.restart();
        self.environment.push(("HIGHWATER_TOKEN", key.leak().trim()));
    }

    pub fn server(&mut self) -> &mut Server {
        let Holder::Server(server) = &mut self.holder else { panic!("it is a bucket") };
        server
    }

    pub fn control_bucket(&self, changes: serde_json::Value) {
        let Holder::S3(bucket) = &self.holder else { panic!("it is not S3") };
        bucket.control(changes);
    }

    /// A directory goes down as an unmounted disk does.
    pub fn set_down(&mut self, is_down: bool) {
        let (mounted, unmounted) = (self.path("replica"), self.path("unmounted"));
        match &mut self.holder {
            Holder::S3(bucket) => drop(bucket.control(json!({ "down": is_down }))),
            Holder::Folder if is_down => fs::rename(mounted, unmounted).expect("it can be renamed"),
            Holder::Folder => fs::rename(unmounted, mounted).expect("it can be renamed"),
            Holder::Server(server) if is_down => server.kill(),
            Holder::Server(server) => server.restart(),
        }
    }

    /// Runs the `bash` blocks of a page of the manual, with `$URL`. `fault` gets each line that starts with `# `.
    pub fn follow_page(&mut self, page: &str, fault: impl Fn(&mut Self, &str)) {
        let mut environment = self.environment.clone();
        let (url, server_url) = (self.url.clone().leak(), self.server_url.clone().leak());
        environment.extend([("URL", &*url), ("HIGHWATER_URL", &*server_url)]);
        crate::documentation::run_runbook(page, &self.path(""), &environment, |event| fault(self, event));
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// The object with the last batch of a single database in a directory.
    pub fn last_slot(&self) -> PathBuf {
        let entries = |folder: PathBuf| fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path());
        entries(self.path("replica/app")).flat_map(|folder| entries(folder.join("log"))).max().expect("a slot")
    }

    /// The arguments as a shell would split them. `URL` stands for the place's.
    pub fn command(&self, line: &str) -> Command {
        let words = shlex::split(line).expect("valid words");
        let with_url =
            |word: &String| word.strip_prefix("URL").map_or(word.clone(), |rest| format!("{}{rest}", self.url));
        let mut command = program(env!("CARGO_BIN_EXE_highwater"));
        command.args(words.iter().map(with_url)).envs(self.environment.iter().copied()).current_dir(self.folder.path());
        // A path may be looked up as a stream, which must not reach a developer's own server.
        command.env("HIGHWATER_URL", &self.server_url);
        command
    }

    pub fn run(&self, line: &str) -> ProcessOutput {
        ProcessOutput::of(&mut self.command(line), b"")
    }

    /// Runs the stock shell under `protect` with these arguments.
    pub fn sql(&self, arguments: &str, file: &str, sql: &str) -> ProcessOutput {
        let shell = ["--", SHELL, "-bail", "-cmd", ".timeout 10000", file, sql];
        ProcessOutput::of(self.command(&format!("protect {arguments}")).args(shell), b"")
    }

    pub fn sidecar(&self, arguments: &str) -> Running {
        Running::ready(&mut self.command(&format!("protect {arguments}")))
    }

    pub fn gated(&self, arguments: &str) -> super::gate::Gated {
        super::gate::Gated::of(|gate| self.sidecar(&format!("{arguments} {}", gate.join(" "))))
    }

    /// Runs the command that a message recommends and that contains `word`.
    #[track_caller]
    pub fn follow(&self, message: &str, word: &str) -> ProcessOutput {
        let mut commands = message.split('`').filter_map(|quoted| quoted.strip_prefix("highwater "));
        self.run(commands.find(|command| command.contains(word)).unwrap_or_else(|| panic!("no {word} in {message}")))
    }

    #[track_caller]
    pub fn restored(&self, url: &str) -> String {
        let folder = folder();
        let copy = folder.path().join("copy.db");
        self.run(&format!("db restore --detached {url} {}", text(&copy))).ok();
        stock(&copy, ROWS).trim().to_owned()
    }
}
