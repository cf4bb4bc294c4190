//! Runs the events of the cluster simulation, and delivers what each step of a node produces.

use super::process::Local;
use super::snapshot::Snapshot;
use super::world::{CONTROL_GROUP, Cluster, Event, PDS, Workload, scrub};
use crate::detection::assert_state;
use crate::invariants::{Checked, Invariant, hold};
use highwater_base::Random as _;
use highwater_consensus::Message;
use highwater_node::shard::{Answer, Export, Input, Packet, request};
use highwater_node::threadless::ThreadlessNode;
use std::io;

/// The chance at each tick that a spool's load gets its turn, which makes it take three seconds on average.
const LOAD_PERCENT: u64 = 3;

fn message_bytes(packet: &Packet) -> usize {
    packet.messages().map(|(_, message)| message.len()).sum()
}

impl Cluster {
    pub(super) fn run_for(&mut self, milliseconds: u64, workload: &mut dyn Workload) -> Checked {
        let end = self.now() + milliseconds;
        while self.now() < end && !matches!(self.awaited, Some((_, Some(_)))) {
            self.run_event(workload)?;
        }
        Ok(())
    }

    /// Advances the time to the next event, and runs it.
    pub(super) fn run_event(&mut self, workload: &mut dyn Workload) -> Checked {
        match self.schedule.take().expect("the clients' next action is always scheduled") {
            Event::Client => {
                self.schedule.after(1 + self.random.below(80), Event::Client);
                return workload.act(self);
            }
            Event::Timer(token) => return workload.timer(self, token),
            Event::Start(node) => self.start(node)?,
            Event::Packet { from, to, bytes } => {
                let packet = Packet::decode(&bytes).expect("a packet that a node encoded");
                self.step(to, Local::Input(Box::new(Input::Peer(from, packet))), workload)?;
            }
            Event::Local(node, id, event) if self.up.get(&node).is_some_and(|process| process.id == id) => {
                self.step(node, event, workload)?
            }
            Event::Local(..) => return Ok(()),
        }
        workload.after_step(self)
    }

    fn step(&mut self, node: u64, event: Local, workload: &mut dyn Workload) -> Checked {
        let now = self.now();
        let Some(process) = self.up.get_mut(&node) else { return Ok(()) };
        if process.paused_until > now {
            // Clients get to a resumed node first, while its view of the cluster is still stale.
            let is_from_peer = matches!(&event, Local::Input(input) if matches!(**input, Input::Peer(..)));
            let delay_ms = process.paused_until - now + self.random.below(5) + if is_from_peer { 3 } else { 0 };
            self.schedule_local(delay_ms, node, event);
            return Ok(());
        }
        if let Some(backlog) = process.backlog.as_mut().filter(|_| !matches!(event, Local::Continue | Local::Transmit))
        {
            backlog.push_back(event);
            return Ok(());
        }
        process.advance_to(now);
        let stalled = self.impairments.stalled.contains(&node);
        match event {
            Local::Transmit => {
                process.uplink.is_waiting = false;
                self.transmit(node);
                return Ok(());
            }
            Local::Continue => {
                let backlog = process.backlog.take().unwrap_or_default();
                return backlog.into_iter().try_for_each(|event| self.step(node, event, workload));
            }
            Local::Input(input) => {
                if let Input::Peer(_, packet) = &*input {
                    process.step_bytes += message_bytes(packet);
                }
                process.on_shard(|node| node.turn([*input]));
            }
            Local::Batch(inputs) => process.on_shard(|node| node.turn(inputs)),
            Local::Resume(token, response) => {
                self.resume(node, token, response);
                workload.poll(self)?;
            }
            Local::Sync if stalled => self.schedule_local(100, node, Local::Sync),
            Local::Sync => {
                process.syncing = false;
                process.on_shard(ThreadlessNode::sync);
            }
            Local::Tick => {
                if let Some(gain_ms) = self.impairments.race_clock(node, now) {
                    process.threadless.jump_clock(gain_ms);
                }
                process.on_shard(|node| node.turn([Input::Tick]));
                if !stalled {
                    process.threadless.measure_disk();
                    process.threadless.make_spare();
                    if process.threadless.checkpoint() > 0 {
                        self.trace.count("checkpoint");
                    }
                    process.threadless.offload();
                    self.run_job(node);
                }
                self.schedule_local(100, node, Local::Tick);
                self.check_replicas(node)?;
                self.watch_peers(node)?;
            }
        }
        self.deliver_output(node, workload)
    }

    pub(super) fn is_loading(&self, node: u64) -> bool {
        self.up.get(&node).is_some_and(|process| process.threadless.core().spools_loading() > 0)
    }

    /// Runs a job at once and reports it later, so that the cluster moves on in between.
    fn run_job(&mut self, node: u64) {
        // A load runs late instead, so that it reads a WAL that the other partitions have written and released.
        if self.is_loading(node) && !self.chance(LOAD_PERCENT) {
            return;
        }
        let Some(mut process) = self.up.remove(&node) else { return };
        let (corrupt, reported) = std::sync::mpsc::channel();
        let mut transfer_ms = 0;
        let done = process.threadless.run_job(&mut |from, group| {
            let source = self
                .up
                .get_mut(&from)
                .filter(|_| !self.blocked_links.contains(&(from, node)))
                .ok_or(io::ErrorKind::NotConnected)?;
            source.threadless.turn([Input::request(0, request::Export { group })]);
            source.threadless.checkpoint();
            let (mut pins, others): (Vec<_>, Vec<_>) =
                source.threadless.answers().into_iter().partition(|(token, _)| *token == 0);
            source.answers.extend(others);
            let Some((_, Answer::Pin(Ok(pin)))) = pins.pop() else { return Err(io::ErrorKind::TimedOut.into()) };
            self.note("snapshot fetched", node);
            transfer_ms += self.send_snapshot(from, node, pin.list().iter().map(|(_, bytes)| bytes).sum());
            Ok(Box::new(Snapshot { pin: Box::new(pin), from, corrupt: corrupt.clone() }) as Box<dyn Export>)
        });
        self.up.insert(node, process);
        for source in reported.try_iter() {
            scrub(self, source);
        }
        if let Some(done) = done {
            let delay_ms = transfer_ms + self.delay(30, 1_000);
            self.schedule_local(delay_ms, node, Local::Input(Box::new(done)));
        }
    }

    pub(super) fn delay(&mut self, usual_ms: u64, slow_ms: u64) -> u64 {
        let limit = if self.chance(self.fault_percent) { slow_ms } else { usual_ms };
        1 + self.random.below(limit)
    }

    /// Crashes a node if its disk has stopped, or if a disk error has made its WAL fail.
    pub(super) fn crash_if_failed(&mut self, node: u64) {
        let Some(process) = self.up.get(&node) else { return };
        if self.disks[&node].stopped() {
            self.trace.count("crash in a disk operation");
            // A single node's runs are short.
            let down_ms = self.between(1..if self.size == 1 { 20 } else { 600 });
            self.crash(node, self.disk_stop_is_power_loss, down_ms);
        } else if self.failing.contains(&node) && process.threadless.failed().is_some() {
            self.note("WAL failed", node);
            self.crash(node, false, 10);
        }
    }

    /// Sends the packets and responses of a node's last step, unless it has crashed in that step.
    fn deliver_output(&mut self, node: u64, workload: &mut dyn Workload) -> Checked {
        self.crash_if_failed(node);
        let Some(process) = self.up.get_mut(&node) else { return Ok(()) };
        hold(Invariant::Heals, process.threadless.failed().is_none(), || {
            format!("node {node}: {:?}", process.threadless.failed())
        })?;
        if self.checks_state {
            assert_state(process.threadless.check_invariants())?;
        }
        let (packets, mut voted) = (process.threadless.packets(), false);
        let answers = Vec::from_iter(process.answers.drain(..).chain(process.threadless.answers()));
        let sent_bytes: usize = packets.iter().map(|(_, packet)| message_bytes(packet)).sum();
        let step_ms = (std::mem::take(&mut process.step_bytes) + sent_bytes) / self.step_bytes_per_ms;
        self.longest_step_ms = self.longest_step_ms.max(step_ms);
        if step_ms > 0 {
            process.backlog.get_or_insert_default();
            self.schedule.after(step_ms as u64, Event::Local(node, process.id, Local::Continue));
        }
        if process.threadless.appends_waiting() > 0 && !std::mem::replace(&mut process.syncing, true) {
            let delay_ms =
                if self.impairments.slow == Some(node) { self.delay(2_500, 2_500) } else { self.delay(8, 400) };
            self.schedule_local(delay_ms, node, Local::Sync);
        }
        for (to, packet) in packets {
            for (group, bytes) in packet.messages().filter(|(group, _)| *group <= CONTROL_GROUP || *group >= PDS) {
                let message = Message::decode(bytes.clone()).expect("a message that a node encoded");
                voted |= self.check_vote(group, &message)?;
                self.watch_message(group, &message)?;
            }
            let is_missed = self.impairments.misses_control == Some(to)
                && packet.messages().any(|(group, _)| group == CONTROL_GROUP);
            let lost = is_missed || !self.connect(node, to) || self.chance(self.fault_percent);
            for _ in 0..if lost { 0 } else { 1 + u32::from(self.chance(self.fault_percent / 2)) } {
                self.send(node, to, packet.clone());
            }
        }
        for (token, answer) in answers {
            self.watch_response(token)?;
            match &mut self.awaited {
                Some((awaited, slot)) if *awaited == token => *slot = Some(answer),
                _ => match self.pds.waiting_for(token) {
                    Some(caller) => self.schedule_local(0, caller, Local::Resume(token, Some(Box::new(answer)))),
                    None => workload.response(self, node, token, answer)?,
                },
            }
        }
        if voted && self.chance(self.fault_percent * 2) {
            self.crash(node, true, 1);
        }
        Ok(())
    }

    /// Whether one node can send to another.
    fn connect(&mut self, from: u64, to: u64) -> bool {
        if self.blocked_links.contains(&(from, to)) {
            return false;
        }
        if !self.has_handshakes {
            return true;
        }
        let mut ends = self.up.iter_mut().filter(|(node, _)| [from, to].contains(node));
        match (ends.next(), ends.next()) {
            (Some((_, first)), Some((_, second))) => first.threadless.handshake(&mut second.threadless),
            _ => false,
        }
    }
}
