//! Checks an application that runs on several machines: replicas, position tokens, and owners that step down.

use super::model::{Image, Promise, difference};
use super::{Context, Database, FILE};
use crate::invariants::{Checked, Invariant, hold};
use crate::oracle::Oracle;
use highwater_sqlite::engine::{Engine, Role, StopCode, StopReason};
use highwater_sqlite::handover::{Position, set_role};
use std::path::Path;

impl Database {
    /// Gives a file that was just created one of `roles`.
    pub(super) fn choose_role(&self, roles: &[Role], seed: u64) {
        let role = roles[(seed >> 8) as usize % roles.len()];
        set_role(&self.disk, Path::new(FILE), role).expect("a working disk");
    }

    /// Serves a request of each machine's session, and issues a token of its own.
    pub(crate) fn serve_sessions(&self, context: &mut Context<'_>) -> Checked {
        let Some(engine) = self.engine.as_deref().filter(|engine| engine.stop_reason().is_none()) else {
            return Ok(());
        };
        if self.has_stale_incarnation(context.oracle) {
            return Ok(());
        }
        if engine.role() == Role::Replica {
            context.trace.cover("a replica served a read");
            let claims = context.oracle.batches(&self.stream).map_or(&[][..], |batches| batches.claims());
            let has_claimed = claims.iter().any(|claim| claim.lineage == self.lineage);
            let is_prefix = self.is_in_stream(engine, context.oracle);
            hold(Invariant::ReplicaShowsPrefix, is_prefix && !has_claimed, || self.describe())?;
        }
        let others = context.oracle.databases.iter().filter(|(lineage, _)| **lineage != self.lineage);
        for token in others.filter_map(|(_, model)| model.token.as_ref()).filter(|token| token.stream == self.stream) {
            if Position::parse(&token.position.to_string()).is_some_and(|position| position.is_reached(engine)) {
                context.trace.cover("a database reached another's token");
                hold(Invariant::TokenIsVisible, self.includes(token, engine, context.oracle), || {
                    format!("{} lacks {}", self.describe(), token.position)
                })?;
            }
        }
        let token = self.promise(engine, context.oracle);
        self.model(context.oracle).token = token;
        Ok(())
    }

    /// Records that `synced()` has succeeded.
    pub(super) fn record_confirmed(&self, oracle: &mut Oracle) {
        let confirmed = self.engine.as_ref().and_then(|engine| self.promise(engine, oracle));
        self.model(oracle).confirmed = confirmed;
    }

    /// Checks a database that has just become the owner under `epoch`.
    pub(super) fn check_has_confirmed(&self, epoch: u64, engine: &Engine, oracle: &Oracle) -> Checked {
        if self.has_stale_incarnation(oracle) {
            return Ok(());
        }
        let is_earlier = |commit: &&Promise| {
            commit.stream == self.stream && Some(commit.incarnation) == self.incarnation() && commit.epoch < epoch
        };
        for commit in oracle.databases.values().filter_map(|model| model.confirmed.as_ref()).filter(is_earlier) {
            hold(Invariant::OwnersHaveSynced, self.includes(commit, engine, oracle), || {
                format!("{} lacks {}", self.describe(), commit.position)
            })?;
        }
        Ok(())
    }

    /// Stops the database or makes it a standby, as the production driver does.
    pub(super) fn stop_or_step_down(
        &mut self,
        reason: &StopReason,
        engine: &Engine,
        context: &mut Context<'_>,
    ) -> Checked {
        if reason.code != StopCode::Fenced || !engine.step_down() {
            engine.stop(reason.clone());
            return Ok(());
        }
        context.trace.cover("an owner became a standby in place");
        self.standby = true;
        self.has_written = false;
        self.reads_only = false;
        self.start_replicator(engine);
        let is_clean = self.has_stale_incarnation(context.oracle) || self.is_in_stream(engine, context.oracle);
        hold(Invariant::StepDownIsClean, is_clean, || self.describe())
    }

    fn promise(&self, engine: &Engine, oracle: &Oracle) -> Option<Promise> {
        let position = Position::of(engine);
        Some(Promise {
            stream: self.stream.clone(),
            incarnation: self.incarnation()?,
            epoch: engine.progress().epoch,
            position,
            image: self.image_after(position.commit(), oracle)?,
        })
    }

    fn includes(&self, promise: &Promise, engine: &Engine, oracle: &Oracle) -> bool {
        let commit = promise.position.commit();
        let is_same = self.image_after(commit, oracle).is_some_and(|own| difference(&promise.image, &own).is_none());
        is_same && commit <= engine.progress().last_lsn
    }

    /// Whether the stream has the database's current state.
    fn is_in_stream(&self, engine: &Engine, oracle: &Oracle) -> bool {
        let last = engine.progress().last_lsn;
        let held = oracle.batches(&self.stream).and_then(|batches| batches.image_after(last));
        held.zip(self.image_after(last, oracle)).is_some_and(|(held, own)| difference(&held, &own).is_none())
    }

    /// This database after a commit. Its history before its restore is the stream's.
    fn image_after(&self, commit: u64, oracle: &Oracle) -> Option<Image> {
        let own = oracle.databases.get(&self.lineage)?.image(commit).cloned();
        own.or_else(|| oracle.batches(&self.stream)?.image_after(commit))
    }
}
