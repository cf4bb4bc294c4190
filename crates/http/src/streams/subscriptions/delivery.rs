//! The subscription dispatcher. On the node that leads the subscription log, it watches streams for new data and
//! delivers wakes: notifications that are posted to a webhook or appended to a wake stream.
//!
//! Every attempt is logged before it is made, so a deposed leader cannot start one.

use super::signing::{Grant, Holder};
use super::state::Subscriptions;
use super::{health, log, signing, wire};
use crate::auth;
use crate::core::outbound::Limits;
use crate::core::tasks::boxed;
use crate::error::Error;
use axum::body::Body;
use axum::http::{Request, header};
use highwater_base::{Millis, Offset};
use highwater_stream::subscription::{Action, Command, Delivery, Owner, Rejection, Reply, Target};
use highwater_stream::{Append, Operation};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::{AbortHandle, JoinSet};

/// Appends within one period share a log entry and a wake.
const PERIOD: Duration = Duration::from_millis(100);

/// The polling period when this node does not lead, or no subscription exists. The leader also refreshes the status
/// this often.
const IDLE_PERIOD: Duration = Duration::from_millis(500);

const RESPONSE_BYTES_MAX: u64 = 64 << 10;

#[derive(Debug, thiserror::Error)]
enum Undelivered {
    #[error("{}", health::stopped_reason(.0))]
    Stopped(Error),
    #[error("there is no signing key")]
    NoKey,
    #[error(transparent)]
    Request(#[from] axum::http::Error),
    #[error(transparent)]
    Outbound(#[from] crate::core::outbound::OutboundError),
    #[error("the webhook responded with {0}")]
    Status(axum::http::StatusCode),
    #[error("cannot append to the wake stream: {}", .0.message())]
    Append(Error),
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Job {
    Observe(u32),
    /// Delivers a wake for the subscription with this nonce.
    Deliver(u64),
    Compact,
    UpdateLimits,
}

/// Runs at most one task for each job, so that a slow group or receiver delays only itself.
#[derive(Default)]
struct Jobs {
    tasks: JoinSet<Result<(), Error>>,
    running: BTreeMap<Job, AbortHandle>,
    warned: Option<Instant>,
}

impl Jobs {
    fn start(&mut self, job: Job, task: impl Future<Output = Result<(), Error>> + Send + 'static) {
        self.running.entry(job).or_insert_with(|| self.tasks.spawn(boxed(task)));
    }

    fn reap(&mut self) {
        self.running.retain(|_, task| !task.is_finished());
        while let Some(result) = self.tasks.try_join_next() {
            if let Ok(Err(error)) = result
                && error.status() >= 500
                && self.warned.is_none_or(|at| at.elapsed().as_secs() >= 60)
            {
                tracing::warn!(error = error.message(), "subscriptions are delayed; retrying");
                self.warned = Some(Instant::now());
            }
        }
    }
}

impl Subscriptions {
    /// Runs until dropped.
    pub(crate) async fn dispatch(self: Arc<Self>) {
        let (node, mut jobs, mut tick) = (&self.context.service, Jobs::default(), tokio::time::Instant::now());
        // The log offset at which deliveries were last examined, and when the next one was due then.
        let mut examined = (Offset(0), Millis(0));
        let mut surveyed = Instant::now();
        loop {
            let early = tokio::time::timeout_at(tick, self.changed.notified()).await.is_ok();
            jobs.reap();
            let current = self.log.catch_up(false).await.is_ok();
            let leads = current && node.leads(log::PATH);
            let dispatches = leads && !self.log.replica().registry.subscriptions().is_empty();
            if !dispatches || surveyed.elapsed() >= IDLE_PERIOD {
                surveyed = Instant::now();
                self.refresh_status(leads);
                if dispatches {
                    let app = Arc::clone(&self);
                    jobs.start(Job::UpdateLimits, async move { app.update_limits(None).await });
                }
            }
            if !dispatches {
                tick = tokio::time::Instant::now() + IDLE_PERIOD;
                continue;
            }
            let now = tokio::time::Instant::now();
            if !early || !(now..=now + PERIOD).contains(&tick) {
                tick = now + PERIOD;
                (0..node.groups()).for_each(|group| jobs.start(Job::Observe(group), Arc::clone(&self).observe(group)));
                let app = Arc::clone(&self);
                jobs.start(Job::Compact, async move { app.log.compact().await });
            }
            let (replica, now) = (self.log.replica(), node.wall());
            if examined.0 == replica.applied && now < examined.1 {
                continue;
            }
            examined = (replica.applied, Millis(u64::MAX));
            for (id, subscription) in replica.registry.subscriptions() {
                let Some(due) = subscription.due() else { continue };
                examined.1 = examined.1.min(due);
                if due <= now {
                    jobs.start(
                        Job::Deliver(subscription.nonce),
                        Arc::clone(&self).deliver(id.clone(), subscription.nonce),
                    );
                }
            }
        }
    }

    async fn deliver(self: Arc<Self>, id: String, nonce: u64) -> Result<(), Error> {
        let act = |action| self.log.propose(Command::To(id.clone(), nonce, action));
        let Reply::Wake { wake, generation, streams } = act(Action::Attempt).await? else { return Ok(()) };
        let (permitted, target, owner, timeout) = self.with(&id, |found| {
            if found.nonce != nonce {
                return Err(Rejection::NotFound.into());
            }
            Ok((
                self.check_owner(found),
                found.settings.target.clone(),
                found.owner.clone(),
                Duration::from_millis(found.delivery_ms()),
            ))
        })?;
        let result = match (permitted, target, self.keys().first()) {
            (Err(error), ..) => Err(Undelivered::Stopped(error)),
            (_, _, None) => Err(Undelivered::NoKey),
            (_, Target::Webhook(url), Some(seed)) => {
                let body = json!({
                    "subscription_id": id,
                    "wake_id": wire::wake_id(wake),
                    "generation": generation,
                    "streams": wire::cursors(streams),
                    "callback_url": format!("{}{}subscriptions/{id}/callback", owner.server, wire::ROOT),
                    "callback_token": signing::token(seed, &id, Grant { wake, holder: Holder::Owner }),
                });
                self.post(&url, &owner, seed, body.to_string(), timeout).await
            }
            (_, Target::WakeStream(path), _) => {
                let event = json!({
                    "type": "wake",
                    "subscription_id": id,
                    "stream": streams.first().map(|cursor| &cursor.path),
                    "generation": generation,
                    "ts": self.context.service.wall().0,
                });
                self.announce(path, format!("{event}\n")).await.map_err(Undelivered::Append)
            }
        };
        let delivery = result.unwrap_or_else(|error| Delivery::Failed(error.to_string()));
        act(Action::Delivered(generation, delivery)).await.map(drop)
    }

    async fn post(
        &self,
        url: &str,
        owner: &Owner,
        seed: &[u8; 32],
        body: String,
        timeout: Duration,
    ) -> Result<Delivery, Undelivered> {
        let request = Request::post(url)
            .header(header::CONTENT_TYPE, "application/json")
            .header("webhook-signature", signing::signature(seed, self.context.service.wall(), &body))
            .body(Body::from(body))?;
        let limits = Limits { timeout, response_bytes_max: RESPONSE_BYTES_MAX };
        let response = self.outbound(owner).fetch(request, limits).await?;
        if !response.status().is_success() {
            return Err(Undelivered::Status(response.status()));
        }
        let done = wire::parse(response.body()).is_ok_and(|body: Value| body["done"] == true);
        Ok(if done { Delivery::Done } else { Delivery::Accepted })
    }

    async fn announce(&self, path: String, event: String) -> Result<Delivery, Error> {
        let (node, view) = (&self.context.service, self.context.guard.view()?);
        if let Some(account) = view.owner_of(&path) {
            auth::check_storage(node, &view, account, event.len() as u64)?;
        }
        node.write(path, Operation::Append(Append::plain("application/json", event.into()))).await?.result?;
        Ok(Delivery::Accepted)
    }
}
