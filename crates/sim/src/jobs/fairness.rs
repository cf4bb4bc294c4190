//! Tenants with endless backlogs share a few workers. Some have slow jobs, and some have messages in a retry backoff.

use super::draws::{Draws, QUEUE};
use super::spool::Spool;
use crate::invariants::{Checked, Invariant, hold};
use crate::trace::Trace;
use highwater_base::random::SplitMix;
use highwater_queue::api::{Manage, Receive, Settle};
use highwater_queue::format::Version;
use highwater_queue::{Batch, Content, Message, Request, Response, Settings};

pub(super) const RUN_MS: u64 = 40_000;
const STEP_MS: u64 = 50;
const SLOW_JOB_MS: u64 = 2_000;

/// The limits that the manual states: a group waits for four of its jobs, or 15 s after an extra delivery of which
/// nothing is heard, and then for at most five deliveries for each group.
const JOBS_WAITED: u64 = 4;
const SILENT_WAIT_MS: u64 = 15_000;
const DELIVERIES_PER_GROUP: u64 = 5;

#[derive(Default)]
struct Tenant {
    job_ms: u64,
    /// The percentage of its jobs that fail and are retried at once.
    failure_percent: u64,
    has_finished_job: bool,
    delivered_at: u64,
    /// Deliveries to others since its wait ended.
    passed_over: u64,
    busy_ms: u64,
}

impl Tenant {
    fn wait_ms(&self) -> u64 {
        if self.has_finished_job { JOBS_WAITED * self.job_ms } else { SILENT_WAIT_MS }
    }
}

pub(super) fn call(spool: &mut Spool<()>, request: Request) -> Response {
    let response = spool.request(QUEUE, request, ());
    let mut last = None;
    while let Some((record, _)) = spool.next_record() {
        last = Some(spool.commit(record).0);
    }
    response.or(last).expect("the request is the last record").expect("nothing fails in this run")
}

/// Tenant 0 stands for the messages without a group.
fn send(spool: &mut Spool<()>, tenant: usize, count: usize) {
    let content = Content { group: (tenant > 0).then(|| tenant.to_string()), ..Content::default() };
    let messages = vec![Message { content, ..Message::default() }; count];
    call(spool, Request::Send(Batch::new(messages).expect("valid messages")));
}

/// Returns the tenant and the lease.
fn receive(spool: &mut Spool<()>) -> (usize, String) {
    let request = Request::Receive(Receive { max: 1, ..Receive::default() });
    let Response::Messages(mut messages, _) = call(spool, request) else { unreachable!("a receive returns messages") };
    let message = messages.pop().expect("every tenant has a backlog");
    let tenant = message.content.group.map_or(0, |group| group.parse().expect("a tenant's number"));
    (tenant, message.lease.expect("a received message has a lease").0)
}

pub(super) fn run(seed: u64, trace: &mut Trace) -> Checked {
    let mut draws = Draws(SplitMix::new(seed));
    let mut spool = Spool::new(1, Version::Eight);
    let settings = Settings { lease_seconds: 900, max_attempts: 1_000, ..Settings::default() };
    call(&mut spool, Request::Manage(Manage::Put { settings, unlisted: false }));
    let mut tenants = Vec::from_iter((0..draws.between(2..9)).map(|_| Tenant {
        job_ms: STEP_MS * draws.between(1..3),
        failure_percent: draws.sometimes(30, 5..30).unwrap_or(0),
        ..Tenant::default()
    }));
    let slow = draws.sometimes(50, 0..tenants.len() as u64).map(|tenant| tenant as usize);
    if let Some(slow) = slow {
        tenants[slow].job_ms = SLOW_JOB_MS;
    }
    // These leases hold no worker: their messages are in a backoff, or their workers have died.
    for tenant in 0..tenants.len() {
        for _ in 0..draws.sometimes(30, 1..6).unwrap_or(0) {
            trace.count("a lease held no worker");
            send(&mut spool, tenant, 1);
            receive(&mut spool);
        }
    }
    (0..tenants.len()).for_each(|tenant| send(&mut spool, tenant, 10));
    let mut workers = vec![None; draws.between(1..6) as usize];
    for now in (STEP_MS..=RUN_MS).step_by(STEP_MS as usize) {
        spool.tick(now);
        for worker in &mut workers {
            if let Some((tenant, lease, _)) =
                worker.take_if(|(_, _, ends_at): &mut (usize, String, u64)| *ends_at <= now)
            {
                let fails = draws.chance(tenants[tenant].failure_percent);
                let how = if fails { Settle::Nack { delay_seconds: None, reason: None } } else { Settle::Ack };
                call(&mut spool, Request::Settle(vec![(lease, how)]));
                tenants[tenant].has_finished_job = true;
            }
            if worker.is_none() {
                let (tenant, lease) = receive(&mut spool);
                send(&mut spool, tenant, 1);
                trace.note(now, format_args!("delivered to {tenant}"));
                note_delivery(&mut tenants, tenant, now)?;
                *worker = Some((tenant, lease, now + tenants[tenant].job_ms));
            }
        }
    }
    let has_idle_leases = trace.coverage().contains_key("a lease held no worker");
    let Some(slow) = slow.filter(|_| !has_idle_leases) else { return Ok(()) };
    trace.count("a slow tenant's share was checked");
    // Until its first job ends, nothing shows that it is slow.
    let share_ms = workers.len().div_ceil(tenants.len()) as u64 * (RUN_MS + SLOW_JOB_MS) + SLOW_JOB_MS;
    hold(Invariant::GroupsShareWorkers, tenants[slow].busy_ms <= share_ms, || {
        format!("slow jobs held workers for {} ms, and their share is {share_ms} ms", tenants[slow].busy_ms)
    })
}

fn note_delivery(tenants: &mut [Tenant], served: usize, now: u64) -> Checked {
    let limit = DELIVERIES_PER_GROUP * tenants.len() as u64;
    for (number, tenant) in tenants.iter_mut().enumerate() {
        if number == served {
            tenant.delivered_at = now;
            tenant.passed_over = 0;
            tenant.busy_ms += tenant.job_ms;
        } else if now > tenant.delivered_at + tenant.wait_ms() {
            tenant.passed_over += 1;
        }
        hold(Invariant::GroupsShareWorkers, tenant.passed_over <= limit, || {
            format!("tenant {number} starves at {now}")
        })?;
    }
    Ok(())
}
