//! Keeps the old names of the simulator's renamed public items, so that code for an earlier release still compiles.

use std::collections::BTreeMap;
use std::sync::Arc;

use highwater_base::{Incarnation, Millis, Offset};
use highwater_control::View;
use highwater_node::ReadRequest;
use highwater_node::shard::ReadLocated;
use highwater_sqlite::bind::BoundStream;
use highwater_stream::{Expiry, Head, Operation, StreamRejection};

use crate::database::replicate::Replicator;
use crate::database::{Context, Database};
use crate::invariants::{Checked, Violation};
use crate::message::{Party, WriteId};
use crate::oracle::control::Control;
use crate::oracle::lifetime::Lifetime;
use crate::oracle::register::{WriteLocation, WriteRecord};
use crate::oracle::snapshots::{Part, Snapshots, StreamRef};
use crate::oracle::{History, Oracle, Register, SavedState};
use crate::server::{CrashKind, Server};
use crate::trace::Trace;
use crate::world::World;

impl Database {
    #[doc(hidden)]
    #[must_use]
    pub fn bound(
        index: usize,
        path: &str,
        stream: &BoundStream,
        page_size: u32,
        seed: u64,
        oracle: &mut Oracle,
    ) -> Self {
        Self::bind_new(index, path, stream, page_size, seed, oracle)
    }

    #[doc(hidden)]
    pub fn die(&mut self, crash_kind: CrashKind) {
        self.crash(crash_kind)
    }

    #[doc(hidden)]
    #[must_use]
    pub fn must_die(&self) -> Option<CrashKind> {
        self.pending_crash()
    }

    #[doc(hidden)]
    pub fn carry_out(&mut self, context: &mut Context<'_>) -> Checked {
        self.perform(context)
    }
}

impl Oracle {
    #[doc(hidden)]
    #[must_use]
    pub fn token(&self, path: &str) -> Option<Incarnation> {
        self.incarnation(path)
    }

    #[doc(hidden)]
    #[must_use]
    pub fn is_settled(&self) -> bool {
        self.has_seen_all_restores()
    }

    #[doc(hidden)]
    pub fn take_ended(&mut self) -> bool {
        self.take_expired()
    }

    #[doc(hidden)]
    pub fn server_died(&mut self) {
        self.server_crashed()
    }

    #[doc(hidden)]
    pub fn look(&mut self, server: &mut Server, now_ms: u64) -> Checked {
        self.observe(server, now_ms)
    }

    #[doc(hidden)]
    pub fn refused_parts(&self, path: &str, parts: &[Incarnation], rejection: &StreamRejection) -> Checked {
        self.check_part_rejection(path, parts, rejection)
    }

    #[doc(hidden)]
    #[must_use]
    pub fn remember(&self) -> SavedState {
        self.save_state()
    }

    #[doc(hidden)]
    pub fn check_run_out(&self, server: &Server) -> Checked {
        self.check_all_expired(server)
    }
}

impl Part {
    #[doc(hidden)]
    #[must_use]
    pub fn is_sure(&self) -> bool {
        self.must_exist()
    }
}

impl Snapshots {
    #[doc(hidden)]
    pub fn look(&mut self, at: StreamRef<'_>, head: &Head, register: &Register, server: &mut Server) -> Checked {
        self.observe(at, head, register, server)
    }

    #[doc(hidden)]
    pub fn taken(&mut self, parts: &[Incarnation]) {
        self.remove_parts(parts)
    }

    #[doc(hidden)]
    pub fn age(&mut self) {
        self.mark_possibly_expired()
    }

    #[doc(hidden)]
    pub fn doubt(&mut self, parts: Option<&[Incarnation]>) {
        self.mark_uncertain(parts);
    }
}

impl World {
    #[doc(hidden)]
    #[must_use]
    pub fn waits(&self, party: Party) -> bool {
        self.has_outstanding_request(party)
    }

    #[doc(hidden)]
    #[must_use]
    pub fn unhealed(&self, what: &str) -> Violation {
        self.not_converged(what)
    }
}

impl Trace {
    #[doc(hidden)]
    pub fn meet(&mut self, what: &'static str) {
        self.cover(what)
    }

    #[doc(hidden)]
    #[must_use]
    pub fn met(&self) -> &BTreeMap<&'static str, u64> {
        self.coverage()
    }
}

impl Server {
    #[doc(hidden)]
    pub fn at(&mut self, now_ms: u64) {
        self.set_time(now_ms)
    }

    #[doc(hidden)]
    pub fn jump(&mut self, milliseconds: i64) {
        self.jump_clock(milliseconds)
    }

    #[doc(hidden)]
    pub fn early(&mut self, token: u64, path: &str, operation: &Operation) -> bool {
        self.precheck_write(token, path, operation)
    }

    #[doc(hidden)]
    pub fn keep(&mut self, token: u64, request: ReadRequest, located: ReadLocated) {
        self.defer_fetch(token, request, located)
    }

    #[doc(hidden)]
    #[must_use]
    pub fn sync_waits(&self) -> bool {
        self.has_unsynced_appends()
    }

    #[doc(hidden)]
    #[must_use]
    pub fn answers_wait(&self) -> bool {
        self.has_deferred_replies()
    }

    #[doc(hidden)]
    pub fn die(&mut self, crash_kind: CrashKind) {
        self.crash(crash_kind)
    }

    #[doc(hidden)]
    #[must_use]
    pub fn must_die(&self) -> Option<CrashKind> {
        self.pending_crash()
    }
}

impl Control {
    #[doc(hidden)]
    pub fn server_died(&mut self) {
        self.server_crashed()
    }

    #[doc(hidden)]
    pub fn look(&mut self, view: Option<&Arc<View>>, wall: Millis) -> Checked {
        self.observe(view, wall)
    }
}

impl History {
    #[doc(hidden)]
    #[must_use]
    pub fn token(&self) -> Incarnation {
        self.incarnation()
    }

    #[doc(hidden)]
    #[must_use]
    pub fn held_bytes(&self) -> u64 {
        self.stored_bytes()
    }

    #[doc(hidden)]
    pub fn renew(&mut self, path: &str, token: Incarnation, before: (Incarnation, Offset), restores: u64) -> Checked {
        self.change_incarnation(path, token, before, restores)
    }

    #[doc(hidden)]
    #[must_use]
    pub fn is_named(&self, token: Incarnation) -> bool {
        self.has_incarnation(token)
    }
}

impl Lifetime {
    #[doc(hidden)]
    #[must_use]
    pub fn begun(expiry: Expiry, at: Millis) -> Self {
        Self::starting_at(expiry, at)
    }

    #[doc(hidden)]
    pub fn reached(&mut self, at: Millis) {
        self.record_write(at)
    }

    #[doc(hidden)]
    #[must_use]
    pub fn may_be_over(self, wall: Millis) -> bool {
        self.may_have_expired(wall)
    }

    #[doc(hidden)]
    #[must_use]
    pub fn must_be_over(self, wall: Millis) -> bool {
        self.must_have_expired(wall)
    }
}

impl Register {
    #[doc(hidden)]
    pub fn found(&mut self, id: WriteId, place: WriteLocation) -> Checked {
        self.record_location(id, place)
    }
}

impl WriteRecord {
    #[doc(hidden)]
    #[must_use]
    pub fn possible(&self) -> bool {
        self.may_be_applied()
    }
}

impl Replicator {
    #[doc(hidden)]
    #[must_use]
    pub fn promises(&self) -> usize {
        self.sync_waiters()
    }
}
