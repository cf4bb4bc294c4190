//! `Call`, the per-request context of the queue API. It checks the caller's permissions, reads the body within memory
//! budgets, and runs the operation on the queue's spool (the replicated set of queues that holds it).

use super::input;
use super::problem::{Kind, Problem};
use super::reply::{Reply, reply};
use crate::auth::restricted::{RESTRICTED, redact_queue};
use crate::auth::{self, Authority, RequestHead};
use crate::context::Context;
use crate::core::options::HttpOptions;
use crate::core::paths::is_send;
use crate::core::{body, headers};
use crate::error::Error;
use axum::body::Body;
use axum::http::{HeaderName, header};
use bytes::Bytes;
use highwater_control::{Key, Scope};
use highwater_node::handle::cluster::ClusterError;
use highwater_node::handle::queues::{DEFAULT_SPOOL, QueueError, Served, SpoolStatus};
use highwater_node::read_budget::ReadBudget;
use highwater_node::{Admission, Durability, Handle, Unavailable};
use highwater_queue::Error::Conflict;
use highwater_queue::api::{Caller, Description, Task, TaskKind};
use highwater_queue::limits::{MESSAGE_BYTES_MAX, prefixes_cover};
use highwater_queue::{Request, Response as Outcome};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

static PREFER: HeaderName = HeaderName::from_static("prefer");

/// JSON takes up to six bytes for one byte of text.
const SEND_BYTES_MAX: u64 = 8 * MESSAGE_BYTES_MAX as u64;
const OTHER_BYTES_MAX: u64 = 512 << 10;

/// The default time that a write waits for replicas to confirm it, and the most that `Prefer: wait` may request.
const WAIT_SECONDS: u64 = 30;
const WAIT_SECONDS_MAX: u64 = 300;

/// Short, because a response that waits for its budget is already in memory.
const BUDGET_WAIT: Duration = Duration::from_millis(50);

/// The state of the queue service.
#[derive(Clone)]
pub(crate) struct Queues {
    pub(super) context: Context<Handle>,
    /// The memory budget of request bodies other than sends.
    bodies: ReadBudget,
    /// The memory budget of SQS sends whose signature is not checked yet. They must not use the node's write budget.
    unverified_sends: ReadBudget,
    send_options: HttpOptions,
    other_options: HttpOptions,
}

impl Queues {
    pub(crate) fn new(context: &Context<Handle>) -> Self {
        let limited = |bytes: u64| HttpOptions {
            request_bytes_max: bytes.min(context.options.request_bytes_max),
            ..HttpOptions::clone(&context.options)
        };
        Self {
            context: context.clone(),
            bodies: ReadBudget::new(128 * OTHER_BYTES_MAX, 0),
            unverified_sends: ReadBudget::new(32 * SEND_BYTES_MAX, 0),
            send_options: limited(SEND_BYTES_MAX),
            other_options: limited(OTHER_BYTES_MAX),
        }
    }

    /// Reads a body without charging the node's write budget. A send then needs [`Call::admit`].
    pub(crate) async fn read_body(&self, head: &RequestHead, body: Body, send: bool) -> Result<Bytes, Error> {
        let (budget, options) =
            if send { (&self.unverified_sends, &self.send_options) } else { (&self.bodies, &self.other_options) };
        body::check_length(&body, options)?;
        let (client, full) = (auth::client_id(head), || Error::from(Unavailable::IngressBodyBytesLimit));
        Ok(body::read(body, |bytes| budget.take_now(bytes, client).ok_or_else(full), None, options).await?.bytes)
    }
}

pub(crate) struct Call<'a> {
    app: &'a Queues,
    pub node: &'a Handle,
    pub head: &'a RequestHead,
    pub authority: &'a Authority,
    key: Option<&'a Key>,
    /// Empty in open mode and for keys without an account.
    pub account: &'a str,
    /// The first and the second parameter of the path.
    pub name: &'a str,
    pub item: &'a str,
    /// The spool's epoch in its latest reply, for the response headers.
    pub epoch: Option<u64>,
    pub durability: Option<Durability>,
    /// How long a write waits, whatever `Prefer` says.
    pub confirm_wait: Option<Duration>,
    /// The memory budget of a send, held until its response.
    admitted: Option<(Admission, Vec<Admission>)>,
}

/// A stuck shard must not hold up the error that it caused.
const EXPLAIN_TIMEOUT: Duration = Duration::from_millis(200);

const NO_MAJORITY: &str = "this node cannot reach a majority of the control group, without which a primary may not serve \
                           even if it runs; nothing was done. Start the missing nodes. A queue that has \
                           `receiveWithoutMajority` keeps delivering during such an outage";

#[derive(Deserialize)]
struct AccountQuery {
    #[serde(default)]
    account: String,
}

impl<'a> Call<'a> {
    pub fn new(app: &'a Queues, head: &'a RequestHead, [name, item]: [&'a str; 2]) -> Result<Self, Problem> {
        let authority = head.authority.as_ref().ok_or_else(Problem::unexpected)?;
        let key = authority.key_id().map(|id| authority.view.key(id).ok_or_else(Problem::unexpected)).transpose()?;
        let (key, node) = (key.map(AsRef::<Key>::as_ref), &app.context.service);
        let mut account = key.and_then(|key| key.account.as_deref()).unwrap_or_default();
        let selected = head.uri.query().map(input::query::<AccountQuery>).transpose()?;
        if let Some(selected) = selected.filter(|selected| !selected.account.is_empty() && selected.account != account)
        {
            authority.permit_anywhere(Scope::Admin)?;
            let found = authority.view.account(&selected.account);
            account = &found.ok_or_else(|| Problem::field(Kind::AccountNotFound, "account", "does not exist"))?.name;
        }
        Ok(Self {
            app,
            node,
            head,
            authority,
            key,
            account,
            name,
            item,
            epoch: None,
            durability: None,
            confirm_wait: None,
            admitted: None,
        })
    }

    pub fn guard(&self) -> &auth::Guard {
        &self.app.context.guard
    }

    /// Requires any one of these scopes.
    pub fn require(&self, scopes: &[Scope]) -> Result<(), Problem> {
        let Some(key) = self.key.filter(|key| !scopes.iter().any(|scope| key.scopes.allow(*scope))) else {
            return Ok(());
        };
        let names = Vec::from_iter(scopes.iter().map(|scope| scope.name())).join(" or ");
        Err(Problem::new(Kind::Forbidden, format!("the key {} does not have the scope {names}", key.id)))
    }

    pub fn covers(&self, name: &str) -> bool {
        self.key.is_none_or(|key| prefixes_cover(&key.prefixes, name))
    }

    /// The key's ID and queue name prefixes, which restrict a background task that this request starts.
    pub fn caller(&self) -> Caller {
        let Some(key) = self.key else { return Caller::default() };
        Caller { key: Some(key.id.to_string()), prefixes: key.prefixes.clone() }
    }

    pub fn require_name(&self, name: &str) -> Result<(), Problem> {
        let forbidden = || Problem::new(Kind::Forbidden, format!("the key's prefixes do not cover {name:.80}"));
        self.covers(name).then_some(()).ok_or_else(forbidden)
    }

    /// Every key may use its account's default spool.
    pub fn require_spool(&self, name: &str) -> Result<(), Problem> {
        if name == DEFAULT_SPOOL { Ok(()) } else { self.require_name(name) }
    }

    /// Parses the query.
    pub fn query<T: DeserializeOwned>(&self) -> Result<T, Problem> {
        input::query(self.head.uri.query().unwrap_or_default())
    }

    /// Reads a JSON body, and then checks the key again.
    pub async fn read_body(&mut self, body: Body) -> Result<Bytes, Problem> {
        let (head, node, context) = (self.head, self.node, &self.app.context);
        check_media_type(head)?;
        let bytes = if is_send(head.uri.path()) {
            let options = &self.app.send_options;
            body::check_length(&body, options)?;
            let whole = body::read(body, |bytes| Ok(node.admit(bytes)?), None, options).await?;
            self.admitted = Some((whole.admission, whole._more));
            whole.bytes
        } else {
            // Do not use the node's write budget: receives and acks must go on while the disk is full or sends pile up.
            self.app.read_body(head, body, false).await?
        };
        auth::reauthorize(&context.guard, node, head)?;
        Ok(bytes)
    }

    /// Takes the memory budget of a send whose body has been read.
    pub fn admit(&mut self, bytes: u64) -> Result<(), Error> {
        self.admitted = Some((self.node.admit(bytes)?, Vec::new()));
        Ok(())
    }

    /// How long a write waits. RFC 7240 says to ignore a preference that is not understood.
    pub fn wait(&self) -> Duration {
        if let Some(wait) = self.confirm_wait {
            return wait;
        }
        if !headers::has(&self.head.headers, &PREFER) {
            return Duration::from_secs(WAIT_SECONDS);
        }
        let values = self.head.headers.get_all(&PREFER).into_iter().filter_map(|value| value.to_str().ok());
        let mut pairs = values.flat_map(|value| value.split([',', ';'])).filter_map(|pair| pair.split_once('='));
        let wait = pairs.find(|(name, _)| name.trim().eq_ignore_ascii_case("wait"));
        let seconds = wait.and_then(|(_, seconds)| seconds.trim_matches([' ', '"']).parse().ok());
        Duration::from_secs(seconds.unwrap_or(WAIT_SECONDS).clamp(1, WAIT_SECONDS_MAX))
    }

    /// Runs a request on the queue that the path names.
    pub async fn run(&mut self, request: Request) -> Result<Outcome, Problem> {
        Ok(self.run_in_spool(request).await?.1)
    }

    /// As `run`, and also returns the spool's number.
    pub async fn run_in_spool(&mut self, request: Request) -> Result<(u32, Outcome), Problem> {
        if self.authority.is_stale && !Box::pin(self.allows_stale_key(&request)).await {
            return Err(Box::pin(self.explain(auth::unavailable().into())).await);
        }
        match self.node.queue(self.account, self.name, &request, self.wait()).await {
            Ok(served) => Ok(self.served(served)),
            Err(error) => Err(Box::pin(self.explain(error.into())).await),
        }
    }

    /// Whether the request may run while this node's keys are stale, so that it could have missed a revocation. Writes
    /// never may, and other requests only if the queue sets `receive_without_majority`.
    async fn allows_stale_key(&self, request: &Request) -> bool {
        if request.is_write() {
            return false;
        }
        let described = self.node.queue(self.account, self.name, &Request::Describe, self.wait()).await;
        matches!(described, Ok(Served { response: Outcome::Queue(queue, _), .. }) if queue.settings.receive_without_majority)
    }

    /// Saves a reply's epoch and durability for the response headers. Returns the spool's number and the outcome.
    pub fn served(&mut self, served: Served) -> (u32, Outcome) {
        self.epoch = Some(served.epoch);
        self.durability = served.durability;
        let mut outcome = served.response;
        self.redact(&mut outcome);
        (served.spool, outcome)
    }

    /// Replaces the names of linked queues that the key does not cover. Both front ends get their outcomes from here.
    fn redact(&self, outcome: &mut Outcome) {
        match outcome {
            Outcome::Queue(queue, _) => self.redact_description(queue),
            Outcome::Task(task) => self.redact_task(task),
            Outcome::Tasks(tasks) => {
                for task in tasks {
                    self.redact_task(task);
                }
            }
            Outcome::Messages(deliveries, _) => {
                for failure in deliveries.iter_mut().filter_map(|delivery| delivery.failure.as_mut()) {
                    self.redact_name(&mut failure.queue);
                }
            }
            _ => {}
        }
    }

    pub fn redact_description(&self, queue: &mut Description) {
        if let Some(name) = &mut queue.settings.dead_letter {
            self.redact_name(name);
        }
    }

    fn redact_task(&self, task: &mut Task) {
        if let TaskKind::Redrive { to: Some(name), .. } = &mut task.kind {
            self.redact_name(name);
        }
        if let Some(reason) = &mut task.details.reason {
            *reason = redact_queue(reason, |name| self.covers(name));
        }
    }

    fn redact_name(&self, name: &mut String) {
        if !self.covers(name) {
            RESTRICTED.clone_into(name);
        }
    }

    /// Deletes the queue that the path names.
    pub async fn delete_queue(&mut self) -> Result<(), QueueError> {
        let served = match self.node.delete_queue(self.account, self.name, self.wait()).await {
            Err(QueueError::Queue(Conflict(reason))) => {
                return Err(Conflict(redact_queue(&reason, |name| self.covers(name))).into());
            }
            served => served?,
        };
        self.served(served);
        Ok(())
    }

    /// Whether this node knows that it cannot reach a majority of the control group.
    async fn lacks_majority(&self) -> bool {
        matches!(tokio::time::timeout(EXPLAIN_TIMEOUT, self.node.hears_majority()).await, Ok(Ok(false)))
    }

    /// Names a missing majority in the problem, if that is its cause, and returns whether it is.
    pub async fn blame_majority(&self, problem: &mut Problem) -> bool {
        let is_cause = problem.is_outage() && self.lacks_majority().await;
        if is_cause {
            NO_MAJORITY.clone_into(&mut problem.detail);
            problem.title = (problem.kind == Kind::NoPrimary).then_some("no majority");
        }
        is_cause
    }

    /// Adds the cause of an outage, as far as this node knows it.
    async fn explain(&self, mut problem: Problem) -> Problem {
        if self.blame_majority(&mut problem).await {
            return problem;
        }
        if matches!(problem.kind, Kind::NoPrimary | Kind::OperationUnconfirmed)
            && let Ok(number) = self.node.spool_of(self.account, self.name)
            && let Ok(Ok(Some(status))) =
                tokio::time::timeout(EXPLAIN_TIMEOUT, self.known_spool(&self.stored_spool_name(number))).await
            && status.have_copies < status.need_copies
        {
            problem.detail += &format!(" (waiting_for_copies: {} of {})", status.have_copies, status.need_copies);
            if self.node.spools_loading() > 0 {
                problem.detail += "; this node is still loading spools after its start";
            }
        }
        problem
    }

    pub async fn spool(&self, name: &str) -> Result<SpoolStatus, Problem> {
        if let Some(status) = self.known_spool(name).await? {
            return Ok(status);
        }
        self.catch_up().await?;
        self.known_spool(name).await?.ok_or_else(|| Problem::new(Kind::SpoolNotFound, "the spool does not exist"))
    }

    async fn known_spool(&self, name: &str) -> Result<Option<SpoolStatus>, Problem> {
        Ok(self.node.spools(self.account).await?.into_iter().find(|status| status.spool.name == name))
    }

    /// Waits until this node knows every spool and queue that exists now.
    pub async fn catch_up(&self) -> Result<(), Problem> {
        self.node.current_topology().await.map_err(ClusterError::from)?;
        Ok(())
    }

    /// The spool of each of the account's queues, for a list. Also works without a majority.
    pub async fn listed_queues(&self) -> Result<BTreeMap<String, u32>, Problem> {
        let topology = self.node.topology_for_list().await.map_err(ClusterError::from)?;
        Ok(topology.spools.queues.get(self.account).cloned().unwrap_or_default())
    }

    /// The name of the spool with this number, as far as the key may learn it; empty if the spool has been deleted.
    pub fn spool_name(&self, number: u32) -> String {
        let mut name = self.stored_spool_name(number);
        if !name.is_empty() && name != DEFAULT_SPOOL {
            self.redact_name(&mut name);
        }
        name
    }

    fn stored_spool_name(&self, number: u32) -> String {
        self.node.routes().topology.spools.by_number.get(&number).map(|spool| spool.name.clone()).unwrap_or_default()
    }

    /// A 200 that counts against the response memory budget. Not for writes, since it can fail with 503.
    pub async fn large_reply<T: Serialize>(&self, value: T) -> Reply<T> {
        let mut json = reply(200, value)?;
        let reservation = self.app.context.response_budget.wait(json.bytes.len() as u64, auth::client_id(self.head));
        let reservation = tokio::time::timeout(BUDGET_WAIT, reservation).await.ok().flatten();
        json.bytes = reservation.ok_or_else(|| Error::from(Unavailable::ReadBytesExhausted))?.around(json.bytes);
        Ok(json)
    }
}

/// Also accepts what `curl -d` and `fetch` send by default.
fn check_media_type(head: &RequestHead) -> Result<(), Problem> {
    let value = head.headers.get(header::CONTENT_TYPE);
    if value.is_some_and(|value| value == "application/json") {
        return Ok(());
    }
    let given = value.and_then(|value| value.to_str().ok()?.split(';').next());
    let accepted =
        ["application/json", "", "application/x-www-form-urlencoded", "text/plain", "application/merge-patch+json"];
    if accepted.iter().any(|kind| kind.eq_ignore_ascii_case(given.unwrap_or_default().trim())) {
        return Ok(());
    }
    Err(Problem::field(Kind::UnsupportedMediaType, "Content-Type", "must be application/json, or absent"))
}
