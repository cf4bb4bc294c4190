//! `highwater restore --queue`, which copies stored values, not what a browse shows of them.

mod sender;
mod target;

use super::arguments::RestoreArguments;
use super::item::{self, REPEATABLE, SCRATCH_PREFIX};
use super::source::Source;
use crate::exit::{self, Status};
use crate::output::{self, Progress};
use crate::scratch;
use anyhow::Result;
use highwater_base::{Clock as _, Millis};
use highwater_disk::{Disk, OsDisk, SystemClock};
use highwater_http::queue_restore::show_message;
use highwater_node::backup::{Item, Loss, RestoredQueue};
use highwater_queue::api::{Delivery, State};
use sender::{Counts, Sender};
use serde_json::json;
use std::io::Write;
use std::sync::Arc;
use target::{Original, TargetQueue};

/// How many IDs of lost messages are named.
const NAMED_IDS_MAX: usize = 20;

pub(super) fn run(name: &str, arguments: &RestoreArguments) -> Result<()> {
    let source = Source::open(&arguments.backup, &arguments.point, arguments.except_damaged)?;
    if let Some(point) = source.point().filter(|_| arguments.into.is_some() && arguments.point.point.is_none()) {
        let text = format!("add --point {}, so that repeating the command sends no message twice", point.id());
        return Err(exit::with(Status::Wrong, text));
    }
    let account = arguments.account.as_deref().unwrap_or_default();
    let scratch = scratch::directory(SCRATCH_PREFIX, REPEATABLE)?;
    let data = scratch.path().join("data");
    let item = Item::Queue { account: account.to_owned(), name: name.to_owned() };
    let mut losses = item::extract(&source, item, name, &data)?;
    let disk: Arc<dyn Disk> = Arc::new(OsDisk::private_in(&data));
    let queue = RestoredQueue::open(&disk, &data, account, name).map_err(super::source::failure)?;
    // Queues share chunks, so only reading each message shows which of this one's are lost.
    losses.retain(item::is_of_partition);
    losses.extend(lost_messages(&queue));
    let mut lacking = Vec::from_iter(item::accept_losses(name, &losses, arguments.except_damaged)?);
    let original = Original::of(&queue);
    if let Some(to) = &arguments.to {
        item::write_file(to, &|out| write(&queue, out))?;
        item::print_file(&source, (name, to), None, json!({ "queue": original.to_json() }), arguments)?;
    }
    if let Some(into) = &arguments.into {
        // Positions are those of one backup of one queue, so the name of their source says which.
        let contents = source.reader().describe();
        let identity = blake3::hash(format!("{} {account} {name}", contents.cluster_id).as_bytes());
        let origin = format!("restore-{}-{:.32}", contents.began_ms, identity.to_hex().as_str());
        lacking.extend(copy(&source, &queue, &original, (into, origin), arguments)?);
    }
    item::report(lacking)
}

fn lost_messages(queue: &RestoredQueue) -> Option<Loss> {
    let lost = Vec::from_iter(queue.messages().filter_map(|stored| stored.message.err()));
    let named = Vec::from_iter(lost.iter().take(NAMED_IDS_MAX).map(u64::to_string)).join(", ");
    let more = if lost.len() > NAMED_IDS_MAX { " and more" } else { "" };
    let what = format!("{} messages, with the IDs {named}{more}", lost.len());
    (!lost.is_empty()).then(|| Loss { kind: "queue", name: queue.inspected.description.name.clone(), what })
}

fn due_time(queue: &RestoredQueue, message: &Delivery) -> Option<Millis> {
    message.due_in_ms.map(|ms| queue.inspected.time.plus(ms))
}

/// Writes every intact message as a line of JSON.
fn write(queue: &RestoredQueue, out: &mut dyn Write) -> Result<()> {
    let now = SystemClock::new().wall();
    for mut message in queue.messages().filter_map(|stored| stored.message.ok()) {
        message.due_in_ms = due_time(queue, &message).filter(|due| *due > now).map(|due| due.since(now));
        if message.state == State::Delayed && message.due_in_ms.is_none() {
            message.state = State::Ready;
        }
        writeln!(out, "{}", show_message(message, now))?;
    }
    Ok(())
}

/// Sends all but the dead letters to another queue. Returns what that lacks.
fn copy(
    source: &Source,
    queue: &RestoredQueue,
    original: &Original,
    (into, origin): (&str, String),
    arguments: &RestoreArguments,
) -> Result<Option<String>> {
    let target = TargetQueue::new(into, arguments)?;
    let is_new = target.prepare(original)?;
    let mut sender = Sender::new(&target, origin)?;
    let mut skipped = 0;
    let mut progress = Progress::new("sending");
    let mut done_bytes = 0;
    for stored in queue.messages() {
        let Ok(message) = stored.message else {
            sender.skip(stored.position)?;
            continue;
        };
        done_bytes += message.stored_bytes();
        progress.set(done_bytes, queue.inspected.description.bytes);
        if message.state == State::Dead {
            skipped += 1;
            continue;
        }
        sender.push(stored.position, due_time(queue, &message), message)?;
    }
    let Counts { sent, duplicates, attempts_reset } = sender.finish()?;
    drop(progress);
    let differences = target.finish(original, is_new)?;
    let schedules = &queue.inspected.schedules;
    if arguments.json {
        output::json(&json!({
            "sent": sent,
            "duplicates": duplicates,
            "skipped": skipped,
            "attempts_reset": attempts_reset,
            "schedules_not_started": schedules,
            "settings_not_restored": differences,
            "other_writers": source.other_writers(),
        }))?;
    } else {
        println!("{sent} messages sent to {into}; an earlier run had sent {duplicates}");
    }
    eprintln!(
        "highwater: the messages have new IDs, and no dedup keys, unique keys or time to live. Dead letters are not \
         sent, and schedules are not started"
    );
    if duplicates > 0 {
        eprintln!(
            "highwater: to send the messages of an earlier run again, as after a purge, restore into a new queue"
        );
    }
    if attempts_reset > 0 {
        eprintln!(
            "highwater: {attempts_reset} messages had failed before; their attempts, reasons and source queues are reset"
        );
    }
    if !schedules.is_empty() {
        eprintln!("highwater: these schedules were not started: {}", schedules.join(", "));
    }
    if !differences.is_empty() {
        eprintln!("highwater: these settings of {into} differ from the original's: {}", differences.join(", "));
    }
    Ok((skipped > 0).then(|| {
        format!("{skipped} dead letters were not sent, since they would run again; --to FILE writes them too")
    }))
}
