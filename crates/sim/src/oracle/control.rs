//! Part of the simulator's oracle (its model of the expected state): checks the control plane, which stores API keys,
//! accounts and plans.
//!
//! The server publishes these as a *view*. Every change in the view must come from a client's request (an *order*), and
//! every acknowledged request must appear in it.

use crate::invariants::{Checked, Invariant, hold, violated};
use highwater_base::Millis;
use highwater_control::{Change, KeyId, Operation, PlanChanges, View};
use highwater_node::{ControlAnswer, Unavailable};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The ID of a control plane change (an order).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct OrderId(pub usize);

/// An entity and the name of one of its fields.
type Field = (String, &'static str);

const REVOKED: &str = "revoked";
const ACCOUNT_REVOKED: &str = "barred";
/// A pseudo-field that means the entity does not exist.
const DELETED: &str = "gone";

#[derive(Debug, Clone)]
struct RequestedChange {
    /// Whether it creates something that may already exist.
    creates: bool,
    effects: Vec<(Field, String)>,
    undecided: bool,
    /// It got a reply since the view was last inspected.
    just_succeeded: bool,
    server_run: u64,
}

/// The oracle of the control plane.
#[derive(Debug, Clone, Default)]
pub struct Control {
    requested_changes: Vec<RequestedChange>,
    fields: BTreeMap<Field, String>,
    keys: Vec<KeyId>,
    seen: Option<Arc<View>>,
    server_run: u64,
    /// The view has not been inspected since the server restarted.
    restarted: bool,
}

impl Control {
    /// Registers a change that a client may send.
    pub fn add(&mut self, operation: &Operation) -> OrderId {
        let (undecided, just_succeeded, server_run) = (false, false, 0);
        let creates = matches!(operation, Operation::CreateAccount(_));
        self.requested_changes.push(RequestedChange {
            creates,
            effects: effects(operation),
            undecided,
            just_succeeded,
            server_run,
        });
        OrderId(self.requested_changes.len() - 1)
    }

    /// Keys that were published.
    #[must_use]
    pub fn keys(&self) -> &[KeyId] {
        &self.keys
    }

    /// Records that a change reached the server.
    pub fn arrived(&mut self, order: OrderId) {
        let server_run = self.server_run;
        let order = &mut self.requested_changes[order.0];
        order.undecided = true;
        order.server_run = server_run;
    }

    /// Records the server's reply. [`Control::acknowledged`] follows once the view was inspected.
    pub fn answered(&mut self, order: OrderId, answer: &Result<ControlAnswer, Unavailable>) {
        let decided = !matches!(answer, Err(Unavailable::OutcomeUnknown { .. } | Unavailable::Internal(_)));
        let done = matches!(answer, Ok(ControlAnswer { result: Ok(_), .. }));
        let order = &mut self.requested_changes[order.0];
        order.undecided = order.undecided && !decided;
        order.just_succeeded = done;
    }

    /// Checks a successful change against the published view.
    /// # Errors
    /// `AcknowledgedIsThere`, `RevokedStaysRevoked`.
    pub fn acknowledged(&self, order: OrderId) -> Checked {
        let RequestedChange { creates, effects, .. } = &self.requested_changes[order.0];
        // An existing account may already be revoked.
        for (field, value) in effects.iter().filter(|(field, _)| !creates || field.1 != ACCOUNT_REVOKED) {
            if field.1 == DELETED {
                let exists = self.fields.keys().any(|(entity, _)| *entity == field.0);
                let recreated =
                    self.possible_effects().any(|((entity, changed), _)| *entity == field.0 && *changed != DELETED);
                hold(Invariant::AcknowledgedIsThere, !exists || recreated, || format!("{} is not gone", field.0))?;
                continue;
            }
            let published = self.fields.get(field);
            let later = match published {
                Some(published) => self.was_requested(field, published),
                None => self.was_requested(&(field.0.clone(), DELETED), ""),
            };
            hold(invariant(field), published == Some(value) || later, || {
                format!("{field:?} was acknowledged as {value} and is published as {published:?}")
            })?;
        }
        Ok(())
    }

    /// Records a crash. Pending orders are resolved after the restart.
    pub fn server_crashed(&mut self) {
        self.server_run += 1;
        self.seen = None;
        self.restarted = true;
    }

    /// Rolls back to the state at which `earlier` was taken.
    pub fn rewind(&mut self, earlier: &Self) {
        let (server_run, requested_changes) = (self.server_run, std::mem::take(&mut self.requested_changes));
        *self = earlier.clone();
        let later = requested_changes.into_iter().skip(earlier.requested_changes.len());
        self.requested_changes.extend(later.map(|order| RequestedChange {
            undecided: false,
            just_succeeded: false,
            ..order
        }));
        self.server_run = server_run;
    }

    /// Checks the published view against the previous one, and records the changes.
    /// # Errors
    /// `RevokedStaysRevoked`, `AcknowledgedIsThere` for lost fields, `NothingUnwritten` for changes that no order
    /// explains.
    pub fn observe(&mut self, view: Option<&Arc<View>>, wall: Millis) -> Checked {
        let Some(view) = view else { return Ok(()) };
        if !self.seen.as_ref().is_some_and(|seen| Arc::ptr_eq(seen, view)) {
            self.compare(view, wall)?;
            self.seen = Some(Arc::clone(view));
        }
        let (server_run, restarted) = (self.server_run, std::mem::take(&mut self.restarted));
        for order in &mut self.requested_changes {
            order.just_succeeded = false;
            order.undecided &= !restarted || order.server_run == server_run;
        }
        Ok(())
    }

    fn compare(&mut self, view: &View, wall: Millis) -> Checked {
        let found = fields(view);
        let removed = |field: &Field| self.was_requested(&(field.0.clone(), DELETED), "");
        let mut missing = self.fields.iter().filter(|(field, _)| !found.contains_key(*field));
        if let Some((field, value)) = missing.find(|(field, _)| !removed(field)) {
            return violated(invariant(field), format!("{field:?} was {value} and is gone"));
        }
        for (field, value) in &found {
            let before = self.fields.get(field);
            if before != Some(value) && !self.was_requested(field, value) {
                let broken = if before.is_none() { Invariant::NothingUnwritten } else { invariant(field) };
                return violated(broken, format!("{field:?} was {before:?} and is {value}, which no client requested"));
            }
        }
        for key in view.keys().filter(|key| key.revoked.is_some()) {
            hold(Invariant::RevokedStaysRevoked, view.recheck(key.id, wall).is_err(), || {
                format!("the key {} is revoked but still accepted", key.id)
            })?;
        }
        self.keys = view.keys().map(|key| key.id).collect();
        self.fields = found;
        Ok(())
    }

    fn was_requested(&self, field: &Field, value: &str) -> bool {
        self.possible_effects().any(|(changed, to)| changed == field && to == value)
    }

    /// The effects of orders that may have been applied since the view was last inspected.
    fn possible_effects(&self) -> impl Iterator<Item = &(Field, String)> {
        let possible_effects = self.requested_changes.iter().filter(|order| order.undecided || order.just_succeeded);
        possible_effects.flat_map(|order| &order.effects)
    }
}

fn invariant(field: &Field) -> Invariant {
    if field.1 == REVOKED { Invariant::RevokedStaysRevoked } else { Invariant::AcknowledgedIsThere }
}

fn key(id: KeyId) -> String {
    format!("key {id}")
}

fn account(name: &str) -> String {
    format!("account {name}")
}

fn plan(name: &str) -> String {
    format!("plan {name}")
}

/// The names of a plan's limits.
const LIMITS: [&str; 5] =
    ["storage bytes", "requests a second", "requests at once", "append bytes a second", "replicas"];

/// Everything that is published, field by field.
fn fields(view: &View) -> BTreeMap<Field, String> {
    let mut fields = BTreeMap::new();
    for known in view.keys() {
        let id = key(known.id);
        fields.insert((id.clone(), "rights"), format!("{:?} {:?} {:?}", known.secret, known.scopes, known.account));
        fields.insert((id.clone(), "expires"), format!("{:?}", known.expires));
        fields.insert((id, REVOKED), known.revoked.is_some().to_string());
    }
    for known in view.accounts() {
        let name = account(&known.name);
        fields.insert((name.clone(), "plan"), known.plan.clone());
        fields.insert((name.clone(), "buckets"), format!("{:?}", known.buckets));
        fields.insert((name, ACCOUNT_REVOKED), known.revoked.is_some().to_string());
    }
    for known in view.plans() {
        let limits = known.limits;
        let all = [
            limits.storage_bytes_max,
            limits.requests_per_second,
            limits.requests_burst,
            limits.append_bytes_per_second,
            limits.replicas,
        ];
        fields.extend(LIMITS.into_iter().zip(all).map(|(l, value)| ((plan(&known.name), l), format!("{value:?}"))));
    }
    fields
}

/// The field values that an order sets.
fn effects(operation: &Operation) -> Vec<(Field, String)> {
    match operation {
        Operation::CreateKey(create) => {
            let id = key(create.id);
            vec![
                ((id.clone(), "rights"), format!("{:?} {:?} {:?}", create.secret, create.scopes, create.account)),
                ((id.clone(), "expires"), format!("{:?}", create.expires)),
                ((id, REVOKED), false.to_string()),
            ]
        }
        Operation::RevokeKey { id, .. } => vec![((key(*id), REVOKED), true.to_string())],
        Operation::ExpireKey { id, expires } => vec![((key(*id), "expires"), format!("{expires:?}"))],
        Operation::CreateAccount(create) => {
            let name = account(&create.name);
            vec![
                ((name.clone(), "plan"), create.plan.clone()),
                ((name.clone(), "buckets"), format!("{:?}", create.buckets)),
                ((name, ACCOUNT_REVOKED), false.to_string()),
            ]
        }
        Operation::PatchAccount(patch) => {
            let name = account(&patch.name);
            let plan = patch.plan.clone().map(|plan| ((name.clone(), "plan"), plan));
            let buckets = patch.buckets.as_ref().map(|buckets| ((name.clone(), "buckets"), format!("{buckets:?}")));
            let revoked = patch.revoked.map(|revoked| ((name.clone(), ACCOUNT_REVOKED), revoked.to_string()));
            plan.into_iter().chain(buckets).chain(revoked).collect()
        }
        Operation::CreatePlan { name, limits, .. } => limit_effects(name, limits, true),
        Operation::PatchPlan { name, limits } => limit_effects(name, limits, false),
        Operation::DeleteAccount { name } => vec![((account(name), DELETED), String::new())],
        Operation::DeletePlan { name } => vec![((plan(name), DELETED), String::new())],
        // The workload sends none.
        Operation::SetSqsCredential { .. } | Operation::SetTokenKey { .. } | Operation::RemoveExpiredKeys { .. } => {
            Vec::new()
        }
    }
}

fn limit_effects(name: &str, changes: &PlanChanges, is_new: bool) -> Vec<(Field, String)> {
    let PlanChanges {
        storage_bytes_max, requests_per_second, requests_burst, append_bytes_per_second, replicas, ..
    } = *changes;
    let all = [storage_bytes_max, requests_per_second, requests_burst, append_bytes_per_second, replicas];
    let moved = LIMITS.into_iter().zip(all).filter(|(_, change)| is_new || *change != Change::Keep);
    moved.map(|(limit, change)| ((plan(name), limit), format!("{:?}", change.apply(None)))).collect()
}
