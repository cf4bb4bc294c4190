//! Simulates a new process that restores a SQLite database from the stream it was replicated to, and checks the
//! restored pages against the model.

use super::model::{Model, difference};
use super::{Context, Database, FILE, RestoredFrom, create_directory, lineage, read_image};
use crate::invariants::{Checked, Invariant, hold, violated};
use crate::probe::Probe;
use highwater_base::random::SplitMix;
use highwater_base::{Incarnation, Offset};
use highwater_disk::Disk;
use highwater_sqlite::batch::{Sink, StreamReader};
use highwater_sqlite::bind::{BoundStream, Restoring};
use highwater_sqlite::engine::{Engine, Layout, Role};
use highwater_sqlite::restore::resume;
use std::io;
use std::path::Path;
use std::sync::Arc;

struct Target(Restoring);

impl Sink for Target {
    fn record_bytes(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.0.push(bytes)
    }

    fn void(&mut self) {
        self.0.void();
    }

    fn committed(&mut self, _lsn: u64) -> io::Result<()> {
        Ok(())
    }
}

impl Database {
    /// Restores a database on a new machine from its stream's `bytes`. Returns nothing if they have no complete commit.
    /// # Errors
    /// `RestoreEqualsDatabase` if the restore fails, or differs from what the owners committed.
    pub fn restored(
        (index, page_size, seed): (usize, u32, u64),
        stream: &BoundStream,
        bytes: &[u8],
        context: &mut Context<'_>,
    ) -> Checked<Option<Self>> {
        let path = stream.url.clone();
        let (lsn, claims) = match context.oracle.batches(&path) {
            Some(batches) if batches.lsn() > 0 => (batches.lsn(), batches.claims().len()),
            _ => return Ok(None),
        };
        let mut this = Self::new(index, &path, page_size, seed);
        this.restored_from = RestoredFrom { claims, end: bytes.len() as u64 };
        let broken = |what: String| violated(Invariant::RestoreEqualsDatabase, format!("{path}: {what}"));
        match install(this.handle(), bytes, stream, &mut this.random) {
            Ok(restored) if restored == lsn => {}
            Ok(restored) => return broken(format!("{restored} commits were restored, the stream has {lsn}")),
            Err(what) => return broken(what),
        }
        let engine = match Engine::open(this.handle(), Path::new(FILE), this.options()) {
            Ok(engine) => engine,
            Err(error) => return broken(format!("what was restored does not open: {error}")),
        };
        let image = match read_image(&engine) {
            Ok(image) => image,
            Err(error) => return broken(error.to_string()),
        };
        let held = context.oracle.batches(&path).map(|batches| batches.image().clone()).unwrap_or_default();
        let differs = difference(&held, &image);
        hold(Invariant::RestoreEqualsDatabase, differs.is_none() && engine.progress().last_lsn == lsn, || {
            format!("{path} at commit {lsn}: {differs:?}, {:?}", engine.progress())
        })?;
        this.lineage = engine.binding().lineage;
        context.oracle.databases.insert(this.lineage, Model::new(lsn, held));
        drop(engine);
        this.disk.crash_process();
        this.choose_role(&[Role::Single, Role::Single, Role::Failover, Role::Failover, Role::Replica], seed);
        Ok(Some(this))
    }
}

/// Restores a database from all bytes of its stream, and returns its last commit.
pub(crate) fn install(
    disk: Arc<dyn Disk>,
    bytes: &[u8],
    stream: &BoundStream,
    random: &mut SplitMix,
) -> Result<u64, String> {
    create_directory(&*disk).map_err(|error| error.to_string())?;
    let restoring = Restoring::begin(&disk, Path::new(FILE)).map_err(|error| error.to_string())?;
    let (mut reader, mut target) = (StreamReader::new(), Target(restoring));
    // In chunks, as from a network.
    for chunk in bytes.chunks(5_000) {
        reader.push(chunk, &mut target).map_err(|error| format!("at {}: {error}", reader.offset()))?;
    }
    let lsn = reader.lsn();
    resume::save(&*disk, &Layout::of(Path::new(FILE)), &reader).map_err(|error| error.to_string())?;
    let bound = BoundStream { end: reader.offset(), ..stream.clone() };
    target.0.finish_as(&bound, lineage(random)).map_err(|error| error.to_string())?;
    Ok(lsn)
}

/// All bytes of a stream, as the server has them.
pub fn download(path: &str, incarnation: Incarnation, server: &mut Probe<'_>) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    loop {
        let answer = server.probe_read(path, incarnation, Offset(bytes.len() as u64))?.ok()?;
        bytes.extend_from_slice(&answer.body);
        if answer.up_to_date {
            return Some(bytes);
        }
    }
}
