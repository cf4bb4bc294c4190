//! The PDS under test and its accounts.

use crate::process::Usage;
use crate::subject::request;
use crate::wire::Wire;
use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// The startup timeout, generous for a busy machine.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// An account that is logged in.
#[derive(Debug, Clone)]
pub struct Account {
    /// Its DID.
    pub did: String,
    /// Its access token.
    pub token: String,
}

impl Account {
    /// Creates an account on a Highwater server, and logs in.
    pub fn create(binary: &Path, address: SocketAddr) -> Result<Self> {
        let url = format!("http://{address}");
        let words = ["pds", "account", "create", "--json", "--url", &url];
        let created = Command::new(binary).args(words).output()?;
        ensure!(created.status.success(), "{}", String::from_utf8_lossy(&created.stderr));
        let created: Value = serde_json::from_slice(&created.stdout)?;
        let text = |name: &str| created[name].as_str().with_context(|| format!("{name} of an account"));
        Self::log_in(address, text("did")?, text("password")?)
    }

    /// Logs in.
    pub fn log_in(address: SocketAddr, did: &str, password: &str) -> Result<Self> {
        let body = json!({ "identifier": did, "password": password });
        let session = post(address, "com.atproto.server.createSession", None, &body)?;
        Ok(Self { did: did.to_owned(), token: session["accessJwt"].as_str().context("a token")?.to_owned() })
    }

    /// The `Authorization` header.
    pub fn authorization(&self) -> String {
        format!("Authorization: Bearer {}\r\n", self.token)
    }
}

/// A running PDS.
#[derive(Debug, Clone)]
pub struct Subject {
    /// The server's address.
    pub address: SocketAddr,
    /// The accounts to write to.
    pub accounts: Vec<Account>,
    /// The server's process ID, to measure its memory and CPU time.
    pub pid: Option<u32>,
}

impl Subject {
    /// The server's resource use, if known.
    pub fn usage(&self) -> Option<Usage> {
        self.pid.and_then(|pid| Usage::of(pid).ok())
    }
}

/// Calls a procedure and returns the response body.
pub fn post(address: SocketAddr, method: &str, account: Option<&Account>, body: &Value) -> Result<Value> {
    let headers =
        format!("Content-Type: application/json\r\n{}", account.map(Account::authorization).unwrap_or_default());
    let request = request("POST", &format!("/xrpc/{method}"), &headers, body.to_string().as_bytes());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let mut wire = Wire::connect(address).await?;
        wire.send(&request).await?;
        let mut answer = Vec::new();
        let head = wire.receive(|chunk| answer.extend_from_slice(chunk)).await?;
        ensure!(head.status == 200, "{method}: {} {}", head.status, String::from_utf8_lossy(&answer));
        Ok(serde_json::from_slice(&answer)?)
    })
}

/// A `highwater serve` process, killed on drop. The binary is next to this program.
pub struct Host {
    child: Child,
    address: SocketAddr,
}

impl Host {
    /// Starts a server in a new subdirectory, without rate limits.
    pub fn start(directory: &Path) -> Result<Self> {
        Self::start_at(directory, free_address()?)
    }

    /// Starts a server on the subdirectory `server`, at the given address.
    pub fn start_at(directory: &Path, address: SocketAddr) -> Result<Self> {
        Self::start_with(&program()?, directory, address, &[])
    }

    /// As [`Self::start_at`], with another binary and more flags.
    pub fn start_with(binary: &Path, directory: &Path, address: SocketAddr, flags: &[&str]) -> Result<Self> {
        let child = Command::new(binary)
            .args(["serve", "--listen", &address.to_string(), "--pds-rate-limits", "false", "--data"])
            .arg(directory.join("server"))
            .args(flags)
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .context("`highwater` is missing beside this program: build it with the same profile")?;
        let mut host = Self { child, address };
        host.wait()?;
        Ok(host)
    }

    fn wait(&mut self) -> Result<()> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let begun = Instant::now();
        while begun.elapsed() < START_TIMEOUT {
            ensure!(self.child.try_wait()?.is_none(), "the server ended");
            let ready = runtime.block_on(async {
                Wire::connect(self.address).await?.round_trip(&request("GET", "/readyz", "", b"")).await
            });
            if ready.is_ok() {
                return Ok(());
            }
            std::thread::sleep(Duration::from_millis(5));
        }
        anyhow::bail!("the server did not become ready")
    }

    /// The number of accounts that it serves.
    pub fn accounts(&self) -> Result<usize> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(async {
            let (mut wire, mut answer) = (Wire::connect(self.address).await?, Vec::new());
            wire.send(&request("GET", "/v1/pds/status", "", b"")).await?;
            let head = wire.receive(|chunk| answer.extend_from_slice(chunk)).await?;
            ensure!(head.status == 200, "status: {} {}", head.status, String::from_utf8_lossy(&answer));
            let status: Value = serde_json::from_slice(&answer)?;
            Ok(status["accounts"]["active"].as_u64().context("accounts in the status")? as usize)
        })
    }

    /// The server's resource use.
    pub fn usage(&self) -> Result<Usage> {
        Usage::of(self.child.id())
    }

    /// The server as a benchmark target, with eight new accounts.
    pub fn subject(&self) -> Result<Subject> {
        const ACCOUNTS: usize = 8;
        let accounts = (0..ACCOUNTS).map(|_| Account::create(&program()?, self.address)).collect::<Result<_>>()?;
        Ok(Subject { address: self.address, accounts, pid: Some(self.child.id()) })
    }
}

/// A free loopback address.
pub fn free_address() -> Result<SocketAddr> {
    Ok(TcpListener::bind("127.0.0.1:0")?.local_addr()?)
}

pub fn program() -> Result<std::path::PathBuf> {
    Ok(std::env::current_exe()?.with_file_name("highwater"))
}

impl Drop for Host {
    fn drop(&mut self) {
        // It may have exited already.
        drop(self.child.kill());
        drop(self.child.wait());
    }
}
