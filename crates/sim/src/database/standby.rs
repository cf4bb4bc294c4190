//! Simulates standby databases, which apply another process's commits from the stream until they write themselves. A
//! fenced database (one that lost the stream to another writer) can return as a standby.

use super::{Context, Database, FILE, RestoredFrom};
use crate::crash::CrashKind;
use crate::database::model::difference;
use crate::invariants::{Checked, Invariant, hold};
use crate::oracle::Oracle;
use crate::swarm::chance;
use highwater_base::{Offset, Random};
use highwater_sqlite::batch::StreamFault;
use highwater_sqlite::engine::{Engine, StopCode, StopReason};
use highwater_sqlite::handover::{CatchUp, become_standby};
use std::io::ErrorKind;
use std::path::Path;

impl Database {
    /// Whether it runs, follows the stream, and has not written yet.
    #[must_use]
    pub fn is_standby(&self) -> bool {
        self.standby && self.engine.as_ref().is_some_and(|engine| engine.stop_reason().is_none())
    }

    /// Makes a fenced database a standby at its next start, as a redeploy on its old volume does.
    pub fn redeploy(&mut self) -> bool {
        let reason = self.retired.clone().or_else(|| self.engine.as_ref()?.stop_reason());
        if reason.is_none_or(|reason| reason.code != StopCode::Fenced) || self.disk.stopped() {
            return false;
        }
        self.crash(CrashKind::Process);
        // If this fails, the next start determines which state the files are in.
        drop(become_standby(&self.disk, Path::new(FILE)));
        self.retired = None;
        self.redeployed = true;
        true
    }

    /// Applies a part of the stream, or all of it. `stream` is `None` while the server cannot be read.
    /// # Errors
    /// `StandbyCatchesUp`.
    pub fn follow(&mut self, stream: Option<&[u8]>, context: &mut Context<'_>) -> Checked {
        let Some(engine) = self.engine.clone() else { return Ok(()) };
        if self.has_stale_incarnation(context.oracle) {
            self.standby = false;
        }
        let (Some(stream), Some(batches)) = (stream, context.oracle.batches(&self.stream)) else { return Ok(()) };
        let (before, stream_lsn) = (engine.progress(), batches.lsn());
        let incoming = Vec::from_iter((before.last_lsn + 1..=stream_lsn).filter_map(|lsn| batches.image_after(lsn)));
        let is_lagging = self.is_prefix_of_stream(before.last_lsn, context.oracle);
        self.model(context.oracle).expect(incoming);

        let complete = !chance(&mut self.random, 300);
        let result = self.apply_stream(&engine, stream, complete);
        let after = engine.progress();
        let model = self.model(context.oracle);
        model.last = after.last_lsn;
        model.base = model.base.max(after.acknowledged_lsn);
        self.restored_from = RestoredFrom::at(after.stream_end, &self.stream, context.oracle);
        self.start_replicator(&engine);
        context.trace.note(context.now_ms, format_args!("{} follows to {}: {result:?}", self.name(), after.last_lsn));

        let diverged = match result {
            Err(StreamFault::Sink(error)) if error.kind() != ErrorKind::InvalidData => return Ok(()),
            Err(_) => true,
            Ok(()) => complete && (after.acknowledged_lsn, after.last_lsn) != (stream_lsn, stream_lsn),
        };
        hold(Invariant::StandbyCatchesUp, !(diverged && is_lagging), || format!("{} at {after:?}", self.name()))?;
        if diverged {
            context.trace.cover("a returning database had commits of its own");
            engine.stop(StopReason::new(StopCode::Fenced, "the stream does not continue the file"));
        } else if after.last_lsn > before.last_lsn {
            context.trace.cover(if self.redeployed { "a fenced database caught up" } else { "a standby caught up" });
        }
        Ok(())
    }

    /// Applies the unread bytes of `stream`: all of them if `complete`, otherwise a random prefix.
    fn apply_stream(&mut self, engine: &Engine, stream: &[u8], complete: bool) -> Result<(), StreamFault> {
        let mut catch_up = CatchUp::begin(engine).map_err(StreamFault::Sink)?;
        let unread = &stream[catch_up.next().0 as usize..];
        let length = if complete { unread.len() } else { self.random.below(unread.len() as u64 + 1) as usize };
        for chunk in unread[..length].chunks(5_000) {
            catch_up.push(chunk)?;
        }
        catch_up.finish().map_err(StreamFault::Sink)
    }

    /// Whether the stream has every local commit up to `last`.
    fn is_prefix_of_stream(&self, last: u64, oracle: &Oracle) -> bool {
        let (Some(model), Some(batches)) = (oracle.databases.get(&self.lineage), oracle.batches(&self.stream)) else {
            return false;
        };
        let mut local = model.images().range(..=last);
        local.all(|(lsn, image)| batches.image_after(*lsn).is_some_and(|held| difference(image, &held).is_none()))
    }
}

impl RestoredFrom {
    pub(super) fn at(end: Offset, stream: &str, oracle: &Oracle) -> Self {
        let claims = oracle.batches(stream).map_or(&[][..], |batches| batches.claims());
        Self { claims: claims.partition_point(|claim| claim.offset < end.0), end: end.0 }
    }
}
