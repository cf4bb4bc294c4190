//! `highwater queue work`: runs a command for each message.

use super::arguments::Work;
use anyhow::{Context as _, Result};
use highwater_client::queue::{Message, Queues, Receive, Settle, path};
use rustix::process::{Pid, Signal, kill_process_group};
use std::io::{ErrorKind, Write as _};
use std::os::unix::process::CommandExt as _;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};
use tokio::signal::unix::{SignalKind, signal};

/// Take no further message.
static STOP: AtomicBool = AtomicBool::new(false);
/// Kill the running commands.
static KILL: AtomicBool = AtomicBool::new(false);

/// Bounds how long an idle worker takes to stop.
const POLL_SECONDS: u64 = 2;

struct Worker<'a> {
    work: &'a Work,
    queues: &'a Queues,
    lease_seconds: u64,
}

pub fn run(work: &Work, queues: &Queues) -> Result<()> {
    let default = queues.get(&path(&work.name, ""))?["leaseSeconds"].as_u64().context("unexpected response")?;
    let worker = Worker { work, queues, lease_seconds: work.lease.lease_seconds.unwrap_or(default) };
    watch_signals()?;
    thread::scope(|scope| {
        let spawn = |_| scope.spawn(|| worker.run().inspect_err(|_| STOP.store(true, Relaxed)));
        let threads = Vec::from_iter((0..work.concurrency).map(spawn));
        threads.into_iter().try_for_each(|thread| thread.join().ok().context("a worker panicked")?)
    })
}

fn watch_signals() -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let listen = |kind| runtime.block_on(async { signal(kind) });
    let (mut interrupt, mut terminate) = (listen(SignalKind::interrupt())?, listen(SignalKind::terminate())?);
    thread::spawn(move || {
        for (flag, note) in
            [(&STOP, "finishing the running commands; press Ctrl-C again to kill them"), (&KILL, "killing them")]
        {
            runtime.block_on(async {
                tokio::select! { _ = interrupt.recv() => {}, _ = terminate.recv() => {} }
            });
            flag.store(true, Relaxed);
            eprintln!("highwater: {note}");
        }
    });
    Ok(())
}

impl Worker<'_> {
    fn run(&self) -> Result<()> {
        let Work { name, until_empty, lease, .. } = self.work;
        let wait_seconds = if *until_empty { 0 } else { POLL_SECONDS };
        let receive =
            Receive { max: None, wait_seconds, lease_seconds: Some(self.lease_seconds), groups: lease.group.clone() };
        while !STOP.load(Relaxed) {
            match self.queues.receive(name, &receive).map(|mut messages| messages.pop()) {
                Ok(Some(message)) => self.handle(&message)?,
                Ok(None) if *until_empty => break,
                Ok(None) => {}
                Err(error) if error.is_transient() => eprintln!("highwater: cannot receive: {error}; retrying"),
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    fn handle(&self, message: &Message) -> Result<()> {
        thread::scope(|scope| {
            let (running, finished) = mpsc::channel();
            scope.spawn(move || self.extend(message, &finished));
            let outcome = if STOP.load(Relaxed) { Ok(Settle::Release) } else { self.execute(message) };
            drop(running);
            let why = match self.queues.settle(
                &self.work.name,
                &[&message.lease],
                outcome.as_ref().unwrap_or(&Settle::Release),
            ) {
                Ok(settled) => (settled != [true]).then(|| "its lease has ended".to_owned()),
                Err(error) => Some(error.to_string()),
            };
            why.inspect(|why| eprintln!("highwater: message {} may be delivered again: {why}", message.id));
            outcome.map(drop)
        })
    }

    fn extend(&self, message: &Message, finished: &Receiver<()>) {
        let extend = Settle::Extend { lease_seconds: self.lease_seconds };
        while finished.recv_timeout(Duration::from_secs(self.lease_seconds) / 3) == Err(RecvTimeoutError::Timeout) {
            match self.queues.settle(&self.work.name, &[&message.lease], &extend) {
                Ok(extended) if extended == [true] => {}
                Ok(_) => return,
                Err(error) => eprintln!("highwater: cannot extend the lease of message {}: {error}", message.id),
            }
        }
    }

    fn execute(&self, message: &Message) -> Result<Settle> {
        let (program, body) = (&self.work.command[0], message.body.to_bytes().context("unexpected response")?);
        let failed = |reason: String| {
            eprintln!("highwater: message {} failed on attempt {}: {reason}", message.id, message.attempts);
            Settle::Nack { delay_seconds: None, reason: Some(reason) }
        };
        let spawned = Command::new(program)
            .args(&self.work.command[1..])
            .env("HIGHWATER_MESSAGE_ID", &message.id)
            .env("HIGHWATER_ATTEMPTS", message.attempts.to_string())
            .env("HIGHWATER_ATTRIBUTES", serde_json::to_string(&message.attributes)?)
            .stdin(Stdio::piped())
            // Keeps the terminal's Ctrl-C from reaching it.
            .process_group(0)
            .spawn();
        let mut child = match spawned {
            Err(error) if error.kind() == ErrorKind::ArgumentListTooLong => {
                return Ok(failed("its attributes are too large for the environment".to_owned()));
            }
            Err(error) if error.kind() == ErrorKind::NotFound && std::path::Path::new(program).is_file() => {
                anyhow::bail!(
                    "cannot run {}: check its path, its #! line, and that it has no CRLF line endings",
                    program.display()
                );
            }
            other => other.with_context(|| format!("cannot run {}", program.display()))?,
        };
        let (input, begun) = (child.stdin.take(), Instant::now());
        // The command need not read its input.
        thread::spawn(move || input.map(|mut input| input.write_all(&body)));
        loop {
            match child.try_wait()? {
                Some(status) if status.success() => return Ok(Settle::Ack),
                Some(_) if KILL.load(Relaxed) => return Ok(Settle::Release),
                Some(status) => return Ok(failed(status.to_string())),
                None if KILL.load(Relaxed) => kill_process_group(Pid::from_child(&child), Signal::KILL)?,
                None => {}
            }
            thread::sleep((begun.elapsed() / 4).min(Duration::from_millis(50)));
        }
    }
}
