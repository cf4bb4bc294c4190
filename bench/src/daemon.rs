//! A server process on loopback, with a temporary directory. Dropping it kills the process.

use anyhow::{Context as _, Result, bail};
use rustix::process::{Pid, Signal, kill_process};
use std::fs::{self, File};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::{Duration, Instant};
use tempfile::TempDir;

const TIMEOUT: Duration = Duration::from_secs(120);

/// Makes dropping wait for a clean exit, at which an instrumented build writes its profile.
pub static STOPS_CLEANLY: AtomicBool = AtomicBool::new(false);

pub struct Daemon {
    pub address: SocketAddr,
    folder: TempDir,
    child: Option<Child>,
}

impl Daemon {
    /// Picks an address and a directory, and starts nothing yet.
    pub fn new(parent: &Path) -> Result<Self> {
        Ok(Self { address: free_address()?, folder: tempfile::tempdir_in(parent)?, child: None })
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Writes a configuration file.
    pub fn file(&self, name: &str, text: &str) -> Result<PathBuf> {
        fs::write(self.path(name), text)?;
        Ok(self.path(name))
    }

    /// Runs a command and waits until it listens.
    pub fn start(&mut self, command: &mut Command) -> Result<()> {
        let (path, program) = (self.path("output"), command.get_program().display().to_string());
        let log = File::create(&path)?;
        let child = command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn();
        let child = self.child.insert(child.with_context(|| format!("cannot run {program}; is it on PATH?"))?);
        let exited = retry(|| match child.try_wait()? {
            None => Ok(TcpStream::connect(self.address).map(|_| None)?),
            status => Ok(status),
        });
        if let Some(status) = exited? {
            eprintln!("{}", fs::read_to_string(path)?);
            bail!("{program} ended with {status}");
        }
        Ok(())
    }

    pub fn pid(&self) -> u32 {
        self.child.as_ref().expect("it runs").id()
    }

    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            drop((child.kill(), child.wait()));
        }
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        if let Some(child) = self.child.as_mut().filter(|_| STOPS_CLEANLY.load(Ordering::Relaxed))
            && kill_process(Pid::from_child(child), Signal::TERM).is_ok()
        {
            drop(retry(|| child.try_wait()?.context("still running")));
        }
        self.kill();
    }
}

/// A free loopback address. Its port is below the ephemeral range, so that no outgoing connection takes the port of a
/// stopped server.
pub fn free_address() -> Result<SocketAddr> {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    retry(|| {
        let port = 20_000 + (std::process::id() * 37 + NEXT.fetch_add(1, Ordering::Relaxed)) % 12_000;
        Ok(TcpListener::bind(("127.0.0.1", port as u16))?.local_addr()?)
    })
}

/// Repeats an attempt until it succeeds, or returns its error after the timeout.
pub fn retry<T>(mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    let began = Instant::now();
    loop {
        match attempt() {
            Err(_) if began.elapsed() < TIMEOUT => std::thread::sleep(Duration::from_millis(25)),
            result => return result,
        }
    }
}

/// Runs a request that is not measured.
pub fn block_on<T>(request: impl Future<Output = Result<T>>) -> Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async { tokio::time::timeout(TIMEOUT, request).await? })
}
