//! Stores the additional node addresses that a database can fail over to.
//!
//! They are kept in the text file `nodes` beside `meta`, so they can change without touching the binding.

use super::errors::StreamError;
use crate::local::bind::BindError;
use crate::local::engine::Layout;
use crate::local::settings::replace;
use highwater_client::{Client, Nodes, Options};
use highwater_disk::{Disk, OpenMode};
use std::fmt::Display;
use std::io;
use std::path::Path;

const FILE: &str = "nodes";

/// More than the longest valid list.
const FILE_BYTES_MAX: u64 = 16 << 10;

/// How to reach a stream. Plain client [`Options`] convert into it.
#[derive(Debug, Default)]
pub struct ConnectOptions {
    /// Timeout, token and certificates.
    pub client: Options,
    /// Further nodes, which bind and restore remember. `None` means the remembered ones, or else `HIGHWATER_NODES`.
    pub nodes: Option<Nodes>,
}

impl From<Options> for ConnectOptions {
    fn from(client: Options) -> Self {
        Self { client, nodes: None }
    }
}

impl ConnectOptions {
    /// Falls back to the nodes that the database remembers.
    pub(crate) fn or_remembered(mut self, disk: &dyn Disk, layout: &Layout) -> Result<Self, StreamError> {
        if self.nodes.is_none() {
            let path = layout.folder.join(FILE);
            let nodes = read(disk, &path).map_err(|error| failure(path.display(), &error))?;
            self.nodes = (!nodes.as_slice().is_empty()).then_some(nodes);
        }
        Ok(self)
    }

    pub(crate) fn connect(self) -> Result<Client, StreamError> {
        let nodes = self.nodes.map_or_else(Nodes::from_environment, Ok);
        let nodes = nodes.map_err(|error| failure("HIGHWATER_NODES", &io::Error::other(error)))?;
        Ok(Client::new(self.client)?.with_nodes(nodes))
    }
}

/// Replaces the remembered nodes atomically. It takes effect at the next open.
pub(crate) fn remember(disk: &dyn Disk, database: &Path, nodes: &Nodes) -> Result<(), StreamError> {
    let folder = Layout::of(database).folder;
    let path = folder.join(FILE);
    if read(disk, &path).is_ok_and(|stored| stored == *nodes) {
        return Ok(());
    }
    replace(disk, &path, &format!("{nodes}\n")).map_err(|error| {
        failure(format!("the database is bound, but {} was not saved; bind it again", path.display()), &error)
    })
}

fn read(disk: &dyn Disk, path: &Path) -> io::Result<Nodes> {
    if !disk.exists(path)? {
        return Ok(Nodes::default());
    }
    let file = disk.open(path, OpenMode::Read)?;
    let length = file.length()?;
    if length > FILE_BYTES_MAX {
        return Err(io::ErrorKind::FileTooLarge.into());
    }
    let mut bytes = vec![0; length as usize];
    file.read_exact_at(&mut bytes, 0)?;
    highwater_base::text::decode(bytes)?.parse().map_err(io::Error::other)
}

fn failure(source: impl Display, error: &io::Error) -> StreamError {
    BindError::Io(io::Error::new(error.kind(), format!("{source}: {error}"))).into()
}
