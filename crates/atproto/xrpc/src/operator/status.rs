//! Management routes for the status, relay announcements and backups.

use super::{Announcer, CrawlOutcome, Failure, Operator, Outcome, accounts, blocking, json_response, read};
use crate::context::Context;
use crate::{directory, handles};
use axum::body::Body;
use axum::extract::State;
use highwater_api::pds::{self, Announced, Crawl, Unannounced};
use highwater_api::{Code, pds_status as api};
use highwater_host::partition::Link;
use highwater_host::{Backup, BackupError, Host, Refused, Subscriber};
use highwater_pds::restore::REV_AHEAD_MICROS_MAX;
use highwater_pds::{AccountId, Micros, Refused as StatusError, boot};
use serde::Deserialize;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};

/// The limit on unannounced or failed accounts listed in a response.
const LISTED_MAX: usize = 100;

/// The AT Protocol account statuses, plus `none` for accounts not announced yet.
const POSITIONS: [&str; 6] = ["active", "suspended", "takendown", "deactivated", "deleted", "none"];

/// The status document.
pub fn status(context: &Context, announcer: &dyn Announcer) -> Value {
    let mut status = json!(describe(context, announcer));
    for (field, messages) in [("relay_problems", announcer.problems()), ("relay_notices", announcer.notices())] {
        if !messages.is_empty() {
            status[field] = messages.into();
        }
    }
    status
}

fn describe(context: &Context, announcer: &dyn Announcer) -> api::Status {
    let host = &context.host;
    let status = host.status();
    let (gaps, events, unannounced, due) = host.state(|state| {
        let silent = state.by_did_order().filter(|account| account.position().is_none());
        let waiting = silent.filter(|account| directory::is_pending(state, account.id));
        let due: Vec<AccountId> = boot::due(state).chain(waiting).map(|account| account.id).collect();
        let listed = due
            .iter()
            .take(LISTED_MAX)
            .filter_map(|id| state.accounts.get(id))
            .map(|account| accounts::describe_in(state, account));
        let oldest = state.events.oldest().map_or(state.events.count, |point| point.ordinal);
        let gaps: Vec<[u64; 2]> = state.sequence.gaps().map(|(below, end)| [below, end]).collect();
        (gaps, state.events.count - oldest, listed.collect::<Vec<_>>(), due.len())
    });
    let by_position = POSITIONS.map(|word| (word.to_owned(), status.accounts.get(word).copied().unwrap_or(0))).into();
    let (hourly, busiest) = host.hourly_events();
    let handle = busiest.and_then(|(id, _)| host.state(|state| Some(state.accounts.get(&id)?.handle.to_string())));
    let scrub = host.last_scrub().unwrap_or_default();
    let report = status.restore.map(|restore| host.paths().report(restore.id).display().to_string());
    let mut warnings = directory::audit::warnings(context);
    warnings.truncate(LISTED_MAX);
    let mismatches = handles::mismatches(context);
    warnings.extend(mismatches.iter().take(LISTED_MAX).map(|(row, published)| handles::warning(row, published)));
    warnings.extend(future_revisions(host));
    api::Status {
        serving: status.ended.is_none(),
        failed: status.ended,
        warnings,
        email_error: context.services.mailer.as_ref().and_then(crate::mail::Mailer::problem),
        zone: host.zone().to_string(),
        public_url: context.options.public_url.clone(),
        accounts: api::Accounts {
            count: status.accounts.values().sum::<u64>(),
            active: status.accounts.get("active").copied().unwrap_or(0),
            by_position,
            limit: host.options().account_limit,
            unannounced: due as u64,
            unannounced_listed: unannounced,
        },
        stream: api::Firehose {
            oldest: status.oldest.map(|oldest| oldest.seq),
            oldest_ms: status.oldest.map(|oldest| oldest.at.0 / 1_000),
            newest: status.seq,
            ceiling: status.ceiling,
            gaps,
            events,
            bytes: status.events_bytes,
            memory_events: status.ring.frames,
            memory_bytes: status.ring.bytes,
        },
        subscribers: status.subscribers.iter().map(|one| subscriber(context, one)).collect::<Vec<_>>(),
        log: api::Log {
            newest: status.lsn,
            bytes: status.log.log_bytes,
            syncs: status.log.syncs,
            refused: status.turns_refused,
        },
        memory_bytes: status.memory_bytes,
        store: api::Store {
            bytes: status.store.file_bytes,
            dead_bytes: status.store.dead_bytes,
            index_bytes: status.store.index_bytes,
            applied: status.store.applied,
            checkpoints: status.checkpoints,
            checkpoint_error: status.checkpoint_error,
            compactions: status.compactions,
            blobs_expired: status.blobs_expired,
            disk_free_bytes: status.disk_free_bytes,
        },
        restore: status.restore.map(|restore| api::Restore {
            id: format!("{:016x}", restore.id),
            accounts: restore.accounts,
            done: restore.done,
            report,
        }),
        scrub: api::Scrub {
            ended_ms: Some(scrub.ended_ms).filter(|ms| *ms > 0),
            bytes: scrub.bytes,
            faults: scrub.faults,
            listed: scrub.listed,
        },
        witness: api::Witness {
            path: status.witness.map(|path| path.display().to_string()),
            error: status.witness_error,
        },
        relay_budget: api::RelayBudget {
            limit: highwater_pds::relay::events_per_hour(host.options().account_limit),
            events: hourly,
            busiest_handle: handle,
            busiest_events: busiest.map(|(_, events)| events),
        },
        poke_pending: status.relay_poke_pending,
        relays: serde_json::from_value(announcer.relays()).unwrap_or_default(),
    }
}

/// A warning about accounts that wrote while the clock was ahead. Their revisions cannot go back with it.
fn future_revisions(host: &Host) -> Option<String> {
    let now = host.now().0;
    host.state(|state| {
        let revisions = boot::live(state).filter_map(|row| Some((row.head?.rev.micros(), row.did.as_str())));
        let ahead = Vec::from_iter(revisions.filter(|(micros, _)| *micros > now + REV_AHEAD_MICROS_MAX));
        let (micros, did) = ahead.iter().max()?;
        Some(format!(
            "{} accounts have revisions ahead of the clock, {did} until {}, and relays reject their commits. If the \
             clock is right, run `highwater pds announce --resync` after that time",
            ahead.len(),
            Micros(*micros)
        ))
    })
}

fn subscriber(context: &Context, one: &Subscriber) -> api::Subscriber {
    api::Subscriber {
        address: context.subscriber_addresses.address(one.id).map(|address| address.to_string()),
        at: one.at,
        behind: one.behind,
        state: if one.live { "live" } else { "replay" }.to_owned(),
    }
}

/// `GET /v1/pds/status`
pub(super) async fn status_page(State(operator): State<Operator>) -> Outcome {
    Ok(json_response(&blocking(move || status(&operator.context, &*operator.announcer)).await?))
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Announcement {
    #[serde(default)]
    resync: bool,
    #[serde(default)]
    force: bool,
}

/// `POST /v1/pds/announce`
pub(super) async fn announce(State(operator): State<Operator>, body: Body) -> Outcome {
    let Announcement { resync, force } = read(body).await?;
    let host = operator.context.host.clone();
    let mut report = Announced::default();
    if resync {
        let resyncing = host.clone();
        // A relay caches a failed or outdated DID resolution, and only `#identity` makes it resolve again at once.
        let with_identity = operator.announcer.lacks_accounts();
        report = blocking(move || resync_all(&resyncing, with_identity)).await?;
        let (frames, failed) = (report.frames, report.failed);
        tracing::info!(event = "resync", frames, failed, "announced all active accounts again");
        if with_identity && failed == 0 {
            let announcer = operator.announcer.clone();
            blocking(move || announcer.accounts_resent()).await?;
        }
        let announcer = operator.announcer.clone();
        blocking(move || announcer.compare_hidden_accounts()).await?;
    }
    let outcomes = blocking(move || operator.announcer.announce(&host, force)).await?;
    report.relays = outcomes
        .into_iter()
        .map(|CrawlOutcome { url, outcome, message }| Crawl { url, outcome: outcome.to_owned(), message })
        .collect();
    Ok(json_response(&report))
}

/// A resync sends `#account` and `#sync`.
const FRAMES_EACH: u64 = 2;
/// Accounts resynced concurrently, far fewer than would fill the write queue.
const RESYNC_BATCH_MAX: usize = 256;

fn resync_all(host: &Host, with_identity: bool) -> Announced {
    let send = if with_identity { Host::introduce } else { Host::resync };
    let live: Vec<(AccountId, String)> =
        host.state(|state| boot::live(state).map(|account| (account.id, account.did.to_string())).collect());
    let mut report = Announced::default();
    for some in live.chunks(RESYNC_BATCH_MAX) {
        let waiting: Vec<_> = some.iter().map(|(account, _)| send(host, *account)).collect();
        for ((_, did), waiting) in some.iter().zip(waiting) {
            match waiting.wait() {
                Ok(()) => report.frames += FRAMES_EACH + u64::from(with_identity),
                // The account became inactive in the meantime and needs no resync.
                Err(Refused::Turn(
                    StatusError::Inactive(_)
                    | StatusError::Erased
                    | StatusError::Decommissioned
                    | StatusError::NotActivated,
                )) => {}
                Err(refused) => {
                    tracing::warn!(event = "resync_failed", did, %refused, "cannot announce this account again");
                    report.failed += 1;
                    if report.failed_listed.len() < LISTED_MAX {
                        report.failed_listed.push(Unannounced { did: did.clone(), message: refused.to_string() });
                    }
                }
            }
        }
    }
    report
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct BackupRequest {
    to: PathBuf,
}

/// `POST /v1/pds/backup`
pub(super) async fn backup(State(operator): State<Operator>, body: Body) -> Outcome {
    let host = operator.context.host.clone();
    write_backup(body, move |to| host.backup(to)).await
}

/// The same route on a node that does not lead the PDS.
pub(crate) async fn back_up_leader(link: Link, body: Body) -> Outcome {
    write_backup(body, move |to| highwater_host::back_up_leader(&link, to)).await
}

async fn write_backup(
    body: Body,
    write: impl FnOnce(&Path) -> Result<Backup, BackupError> + Send + 'static,
) -> Outcome {
    let BackupRequest { to } = read(body).await?;
    if !to.is_absolute() {
        return Err(Failure::new(
            Code::InvalidRequest,
            "the backup directory must be an absolute path on the server's machine",
        ));
    }
    let folder = to.clone();
    let summary = blocking(move || write(&folder)).await??;
    tracing::info!(event = "pds_backup", to = %to.display(), files = summary.files, bytes = summary.bytes, "PDS backup complete");
    Ok(json_response(&pds::Backup {
        backup: to.display().to_string(),
        applied: summary.applied,
        files: summary.files,
        bytes: summary.bytes,
    }))
}
