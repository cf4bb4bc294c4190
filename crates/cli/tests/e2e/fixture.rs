//! Test fixtures: a directory on the real disk, a server that can be killed, and the `highwater` binary.

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};
use serde_json::Value;
use socket2::{Domain, Socket, Type};
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{ErrorKind, Write as _};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::{Duration, Instant};

/// The timeout for anything that must happen, long enough for a busy machine.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(30);

/// Variables that would change what the programs under test do.
const VARIABLES: [&str; 23] = [
    "HIGHWATER_NODES",
    "HIGHWATER_URL",
    "HIGHWATER_TOKEN",
    "HIGHWATER_TOKEN_FILE",
    "HIGHWATER_CA_FILE",
    "HIGHWATER_DEFAULT_VFS",
    "HIGHWATER_DATA",
    "HIGHWATER_LISTEN",
    "HIGHWATER_GROUPS",
    "HIGHWATER_LOG_BYTES_MAX",
    "HIGHWATER_LOG",
    "HIGHWATER_LOG_FORMAT",
    "HIGHWATER_LOG_REQUESTS",
    "HIGHWATER_TLS_CERTIFICATE",
    "HIGHWATER_TLS_KEY",
    "HIGHWATER_BEHIND_PROXY",
    "HIGHWATER_PUBLIC_URL",
    "HIGHWATER_CORS_ORIGINS",
    "HIGHWATER_OBJECT_STORE",
    "HIGHWATER_PDS_ENABLED",
    "HIGHWATER_PDS_ZONE",
    "HIGHWATER_PDS_PUBLIC_URL",
    "HIGHWATER_PDS_RELAYS",
];

/// A temporary directory in `TMPDIR`, which `cargo xtask` puts in memory if it can. Without that variable, on disk.
pub fn folder() -> tempfile::TempDir {
    match std::env::var_os("TMPDIR") {
        Some(parent) => tempfile::tempdir_in(parent).expect("a temporary folder"),
        None => disk_folder(),
    }
}

/// A temporary directory in the target directory, for tests of what a real file system does with copies, renames, locks
/// and reused inodes.
pub fn disk_folder() -> tempfile::TempDir {
    let parent = Path::new(env!("CARGO_TARGET_TMPDIR"));
    fs::create_dir_all(parent).expect("the build's folder for temporary files");
    tempfile::tempdir_in(parent).expect("a temporary folder")
}

/// The path of one of the tests' Python scripts.
pub fn script(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/hosts").join(name)
}

/// The extension, as cargo built it together with this program.
pub fn extension() -> PathBuf {
    let library = PathBuf::from(highwater_built::extension_file!());
    assert!(library.is_file(), "cargo has not built {}", library.display());
    library
}

/// A command without the caller's `HIGHWATER_` variables.
pub fn program(path: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(path);
    for variable in VARIABLES {
        command.env_remove(variable);
    }
    command.stdin(Stdio::null());
    command
}

/// Polls until `found` returns a value. Panics with `what` after [`WAIT_TIMEOUT`].
pub fn wait_for<T>(what: &str, mut found: impl FnMut() -> Option<T>) -> T {
    wait_for_ok(what, || found().ok_or_else(String::new))
}

/// As [`wait_for`], and the panic includes the last error.
pub fn wait_for_ok<T>(what: &str, mut attempt: impl FnMut() -> Result<T, String>) -> T {
    let started = Instant::now();
    loop {
        let error = match attempt() {
            Ok(found) => return found,
            Err(error) => error,
        };
        assert!(started.elapsed() < WAIT_TIMEOUT, "waited {WAIT_TIMEOUT:?} in vain for {what}\n{error}");
        // Many conditions start a process, so long waits poll less often.
        std::thread::sleep((started.elapsed() / 10).clamp(Duration::from_millis(20), Duration::from_millis(100)));
    }
}

/// An unused port below the ephemeral range. A client that keeps dialling an ephemeral port while its server is down
/// can connect to itself.
pub fn free_port() -> u16 {
    const FIRST: u16 = 20_000;
    const COUNT: u16 = 12_000;
    static NEXT: AtomicU16 = AtomicU16::new(0);
    loop {
        let spread = (std::process::id().wrapping_mul(37) % u32::from(COUNT)) as u16;
        let port = FIRST + spread.wrapping_add(NEXT.fetch_add(1, Ordering::Relaxed)) % COUNT;
        // The probe does not listen, so a copy of it in another test's fork cannot keep a server from binding.
        let probe = Socket::new(Domain::IPV4, Type::STREAM, None).expect("a socket");
        probe.set_reuse_address(true).expect("it can be set");
        if probe.bind(&SocketAddr::from(([127, 0, 0, 1], port)).into()).is_ok() {
            return port;
        }
    }
}

/// Copies a folder with everything in it.
pub fn copy_folder(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("the folder can be made");
    for entry in fs::read_dir(from).expect("it can be listed") {
        let path = entry.expect("it can be listed").path();
        let target = to.join(path.file_name().expect("it has a name"));
        if path.is_dir() {
            copy_folder(&path, &target);
        } else if let Err(error) = fs::copy(&path, &target) {
            // An open database may have renamed a temporary file since the listing.
            assert_eq!(error.kind(), ErrorKind::NotFound, "{}: {error}", path.display());
        }
    }
}

/// Sends a signal to a process that this test started.
pub fn signal(child: &Child, signal: Signal) {
    let pid = i32::try_from(child.id()).ok().and_then(Pid::from_raw).expect("a process id");
    kill_process(pid, signal).expect("the process is there");
    if signal == Signal::STOP {
        // Its other threads run until one of them has taken the signal.
        waitid(WaitId::Pid(pid), WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT)
            .expect("it stops");
    }
}

/// `highwater serve` on a directory and a port that it keeps through every restart.
pub struct Server {
    pub data: PathBuf,
    pub port: u16,
    /// Extra command-line arguments.
    pub options: Vec<String>,
    /// A configuration file with listeners, one of which uses `port`.
    pub config: Option<PathBuf>,
    /// Its limits on open files, as `soft:hard`.
    pub open_files: Option<&'static str>,
    /// A library for `LD_PRELOAD`.
    pub preload: Option<PathBuf>,
    /// Extra environment variables.
    pub environment: Vec<(&'static str, &'static str)>,
    process: Option<Child>,
}

impl Server {
    /// A server on `folder/server` that does not run yet.
    pub fn new(folder: &Path) -> Self {
        Self {
            data: folder.join("server"),
            port: free_port(),
            options: Vec::new(),
            config: None,
            open_files: None,
            preload: None,
            environment: Vec::new(),
            process: None,
        }
    }

    /// A server on `folder/server`, ready.
    pub fn start(folder: &Path) -> Self {
        let mut server = Self::new(folder);
        server.restart();
        server
    }

    /// The command line of a server on `data` and `port`.
    pub fn command(data: &Path, port: u16) -> Command {
        let mut command = program(env!("CARGO_BIN_EXE_highwater"));
        command.arg("serve").arg("--data").arg(data).args(["--listen", &format!("127.0.0.1:{port}")]);
        command
    }

    /// Starts it again on the same directory and port, and waits until it is ready.
    pub fn restart(&mut self) {
        self.launch();
        let ready = format!("http://127.0.0.1:{}/readyz", self.port);
        wait_for("the server to be ready", || {
            let process = self.process.as_mut().expect("it was started");
            if let Some(status) = process.try_wait().expect("the process status is readable") {
                panic!("the server ended with {status}:\n{}", self.log());
            }
            ureq::get(&ready).call().ok()
        });
    }

    /// Starts it and does not wait.
    pub fn launch(&mut self) {
        assert!(self.process.is_none(), "it runs already");
        let log = File::options().create(true).append(true).open(self.log_path()).expect("its log can be written");
        let mut command = match &self.config {
            None => Self::command(&self.data, self.port),
            Some(file) => {
                let mut command = program(env!("CARGO_BIN_EXE_highwater"));
                command.arg("serve").arg("--data").arg(&self.data).arg("--config").arg(file);
                command
            }
        };
        if let Some(limits) = self.open_files {
            let server = std::mem::replace(&mut command, program("prlimit"));
            command.arg(format!("--nofile={limits}")).arg(server.get_program()).args(server.get_args());
        }
        command.envs(self.preload.iter().map(|library| ("LD_PRELOAD", library)));
        command.envs(self.environment.iter().copied());
        let process = command.args(&self.options).stdout(Stdio::null()).stderr(log).spawn();
        self.process = Some(process.expect("highwater can be run"));
    }

    fn log_path(&self) -> PathBuf {
        self.data.with_extension("log")
    }

    /// Its log since the first start.
    pub fn log(&self) -> String {
        fs::read_to_string(self.log_path()).unwrap_or_default()
    }

    /// The URL of a stream.
    pub fn url(&self, path: &str) -> String {
        format!("http://127.0.0.1:{}/v1/stream/{path}", self.port)
    }

    /// SIGKILL.
    pub fn kill(&mut self) {
        let mut process = self.process.take().expect("it runs");
        process.kill().expect("it can be killed");
        process.wait().expect("it ends");
    }

    /// Sends SIGTERM and returns the exit status.
    pub fn terminate(&mut self) -> ExitStatus {
        signal(self.process.as_ref().expect("it runs"), Signal::TERM);
        let mut process = self.process.take().expect("it runs");
        wait_for("the server to end", || process.try_wait().expect("the process status is readable"))
    }

    /// Its peak resident memory in bytes.
    pub fn memory_peak(&self) -> u64 {
        let id = self.process.as_ref().expect("it runs").id();
        let status = fs::read_to_string(format!("/proc/{id}/status")).expect("its state can be read");
        let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
        let kibibytes = line.and_then(|line| line.trim().strip_suffix(" kB")?.parse::<u64>().ok());
        kibibytes.expect("the process status should have VmHWM") << 10
    }

    /// SIGHUP.
    pub fn hang_up(&self) {
        signal(self.process.as_ref().expect("it runs"), Signal::HUP);
    }

    /// Sends SIGSTOP. The server keeps its connections but does not respond.
    pub fn pause(&self) {
        signal(self.process.as_ref().expect("it runs"), Signal::STOP);
    }

    /// SIGCONT.
    pub fn resume(&self) {
        signal(self.process.as_ref().expect("it runs"), Signal::CONT);
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if let Some(process) = &mut self.process {
            let ended = process.kill().and_then(|()| process.wait());
            if let Err(error) = ended {
                eprintln!("the server could not be ended: {error}");
            }
        }
    }
}

/// A finished program's exit status and output.
pub struct ProcessOutput {
    pub status: i32,
    pub stdout: Vec<u8>,
    pub stderr: String,
    line: String,
}

impl ProcessOutput {
    /// Runs a program to its end with `input` as its standard input.
    pub fn of(command: &mut Command, input: &[u8]) -> Self {
        let line = format!("{command:?}");
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().unwrap_or_else(|error| panic!("{line}: {error}"));
        let mut stdin = child.stdin.take().expect("it is piped");
        let output = std::thread::scope(|scope| {
            // The program may exit without reading all of its input.
            scope.spawn(move || drop(stdin.write_all(input)));
            child.wait_with_output().expect("it ends")
        });
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        Self { status: output.status.code().unwrap_or(-1), stdout: output.stdout, stderr, line }
    }

    /// Runs a program, if it is installed.
    pub fn try_of(command: &mut Command) -> Option<Self> {
        Path::new(command.get_program()).exists().then(|| Self::of(command, b""))
    }

    /// Asserts success, and returns its standard output.
    #[track_caller]
    pub fn ok(&self) -> String {
        let text = String::from_utf8_lossy(&self.stdout).into_owned();
        assert_eq!(self.status, 0, "{}\n{text}{}", self.line, self.stderr);
        text
    }

    /// Asserts success, and parses its standard output as JSON.
    #[track_caller]
    pub fn json(&self) -> Value {
        let text = self.ok();
        serde_json::from_str(&text).unwrap_or_else(|error| panic!("{}\n{error} in {text}", self.line))
    }

    /// Asserts that it exited with `status` and that its standard error contains each of `words`, and returns that
    /// text.
    #[track_caller]
    pub fn fails(&self, status: i32, words: &[&str]) -> &str {
        let out = String::from_utf8_lossy(&self.stdout);
        assert_eq!(self.status, status, "{}\n{out}{}", self.line, self.stderr);
        for word in words {
            assert!(self.stderr.contains(word), "{}\nlacks {word:?}: {}", self.line, self.stderr);
        }
        &self.stderr
    }
}

/// Runs the `highwater` program.
pub fn highwater<S: AsRef<OsStr>>(arguments: impl IntoIterator<Item = S>) -> ProcessOutput {
    highwater_with(arguments, b"")
}

/// Runs the `highwater` program with an input.
pub fn highwater_with<S: AsRef<OsStr>>(arguments: impl IntoIterator<Item = S>, input: &[u8]) -> ProcessOutput {
    ProcessOutput::of(program(env!("CARGO_BIN_EXE_highwater")).args(arguments), input)
}

/// A path as text, for a command line.
pub fn text(path: &Path) -> &str {
    path.to_str().expect("the path is text")
}
