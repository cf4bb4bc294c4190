//! The Unix socket through which commands reach a running lab: one JSON request and one JSON response.
//!
//! A lab is the local test cluster that `highwater lab up` runs.

use super::arguments::Action;
use super::layout::Node;
use crate::exit::{self, Status};
use anyhow::{Context as _, Result};
use serde::{Deserialize, Serialize};
use std::fs;
use std::io;
use std::net::Shutdown;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::path::{Path, PathBuf};

const NAME: &str = "control.sock";

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum State {
    Running,
    Paused,
    Cut,
    Stopped,
    Wiped,
}

pub type States = Vec<(Node, State)>;

/// Sends an action, if any, to the running lab, and returns the states of its nodes afterwards.
pub fn send(dir: &Path, action: Option<Action>) -> Result<States> {
    let socket = at_socket(dir, UnixStream::connect).map_err(|error| {
        let message = format!("no lab is running in {} ({error}). Start one with `highwater lab up`", dir.display());
        exit::with(Status::NotFound, message)
    })?;
    serde_json::to_writer(&socket, &action)?;
    socket.shutdown(Shutdown::Write)?;
    let response: Result<States, String> =
        serde_json::from_reader(io::BufReader::new(socket)).context("the lab has stopped")?;
    response.map_err(anyhow::Error::msg)
}

/// The caller holds the directory's lock, so an existing socket is stale.
pub fn listen(dir: &Path) -> io::Result<UnixListener> {
    drop(fs::remove_file(dir.join(NAME)));
    let listener = at_socket(dir, UnixListener::bind)?;
    fs::set_permissions(dir.join(NAME), fs::Permissions::from_mode(0o600))?;
    Ok(listener)
}

/// A socket address holds about 100 bytes, so a deep directory needs a shorter name.
fn at_socket<T>(dir: &Path, open: impl FnOnce(PathBuf) -> io::Result<T>) -> io::Result<T> {
    let path = dir.join(NAME);
    if SocketAddr::from_pathname(&path).is_ok() {
        return open(path);
    }
    crate::platform::with_short_path(dir, |short| open(short.join(NAME)))
}
