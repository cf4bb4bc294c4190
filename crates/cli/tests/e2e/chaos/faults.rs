//! Injects faults into the chaos tests' three-node cluster, one at a time, and repairs each.

use super::clients::{Clients, TEXT, below};
use super::disk::Disk;
use crate::fixture::{ProcessOutput, highwater, program, text, wait_for};
use crate::lab::Lab;
use crate::shim::Injected;
use std::io::Write as _;
use std::thread::sleep;
use std::time::{Duration, Instant};

#[derive(Debug, Clone, Copy)]
pub enum Fault {
    Kill,
    Pause,
    Partition,
    Wipe,
    KillAll,
    StalledDisk,
    OneWayLink,
    /// The disk is nearly full at first, and then completely full.
    FullDisk,
}

pub const FAULTS: [Fault; 8] = [
    Fault::Kill,
    Fault::Pause,
    Fault::Partition,
    Fault::Wipe,
    Fault::KillAll,
    Fault::StalledDisk,
    Fault::OneWayLink,
    Fault::FullDisk,
];

pub struct Injector<'a> {
    lab: &'a Lab,
    /// The file system of each node that was moved to one of its own.
    disks: [Option<Disk>; 3],
}

impl<'a> Injector<'a> {
    pub fn new(lab: &'a Lab) -> Self {
        Self { lab, disks: Default::default() }
    }

    /// Picks the node to break. Rotates among the primary of the test queue's spool, the leaders of the database's
    /// stream and of the PDS, and a random node.
    pub fn victim(&self, round: usize) -> u64 {
        let primary = || {
            self.lab.status()["spools"].as_array()?.iter().find(|spool| spool["name"] == "chaos")?["primary"].as_u64()
        };
        match round % 7 {
            0 | 2 => wait_for("a primary", primary),
            1 | 6 => self.lab.leader("chaos/db"),
            3 | 5 => crate::pds::cluster::replicated(self.lab, 1),
            _ => below(3) as u64 + 1,
        }
    }

    pub fn inject(&mut self, clients: &Clients, fault: Fault, node: u64, duration: Duration) {
        let (action, repair, nodes) = match fault {
            Fault::Kill => ("kill", "start", node..=node),
            Fault::Pause => ("pause", "resume", node..=node),
            Fault::Partition => ("cut", "heal", node..=node),
            Fault::Wipe => ("wipe", "start", node..=node),
            Fault::KillAll => ("kill", "start", 1..=3),
            Fault::StalledDisk => {
                let _stall = Injected::stalled_disk(&self.lab.data(node));
                wait_for_handover(clients, &[node]);
                return sleep(duration / 3);
            }
            Fault::OneWayLink => return self.cut_one_way(clients, node, duration),
            Fault::FullDisk => return self.fill_disk(clients, node, duration),
        };
        nodes.clone().for_each(|node| self.lab.act(action, node));
        if !matches!(fault, Fault::KillAll) {
            sleep(duration);
        }
        nodes.for_each(|node| self.lab.act(repair, node));
    }

    fn cut_one_way(&self, clients: &Clients, node: u64, duration: Duration) {
        let other = (node + below(2) as u64) % 3 + 1;
        let [from, to] = if below(2) == 0 { [node, other] } else { [other, node] };
        highwater(["lab", "cut", &from.to_string(), "--to", &to.to_string(), "--dir", text(&self.lab.dir)]).ok();
        wait_for_handover(clients, &[from, to]);
        sleep(duration / 3);
        self.lab.act("heal", from);
    }

    fn fill_disk(&mut self, clients: &Clients, node: u64, duration: Duration) {
        let (lab, data, client) = (self.lab, self.lab.data(node), node as usize - 1);
        if !data.is_symlink() {
            let Some(disk) = Disk::mount() else { return self.limit_file_size(node, duration) };
            lab.act("kill", node);
            ProcessOutput::of(program("mv").arg(&data).arg(disk.path.join("data")), b"").ok();
            std::os::unix::fs::symlink(disk.path.join("data"), &data).expect("a link");
            highwater(["mark-restored", "--moved", "--data", text(&data)]).ok();
            self.disks[client] = Some(disk);
            lab.act("start", node);
            lab.healthy();
        }
        let disk = self.disks[client].as_mut().expect("mounted");
        let (filler, chunk) = ("/v1/stream/chaos/filler", "x".repeat(4 << 20));
        let reports =
            || std::fs::read_to_string(data.with_extension("log")).expect("a log").matches("disk is full").count();
        let before = reports();
        clients.send_until_ok(client, "PUT", filler, &[TEXT], "");
        disk.fill(100 << 20);
        wait_for_handover(clients, &[node]);
        disk.fill(0);
        // Uses up both preallocated WAL segments. The other nodes must keep accepting writes.
        let leader = lab.leader("chaos/filler");
        for _ in 0..(128 << 20) / chunk.len() {
            clients.send_until_ok(leader as usize - 1, "POST", filler, &[TEXT], &chunk);
        }
        wait_for("the node to report its full disk", || (reports() > before).then_some(()));
        sleep(duration);
        disk.free();
        wait_for("the filler's deletion", || {
            [204, 404].contains(&clients.send(client, "DELETE", filler, &[], "").status).then_some(())
        });
    }

    /// The substitute for a full disk: every file write fails, which ends the process.
    fn limit_file_size(&self, node: u64, duration: Duration) {
        // Not `eprintln!`, which the test harness would hide.
        let warning =
            "chaos: `unshare --map-root-user --mount` failed; testing a file size limit instead of a full disk";
        writeln!(std::io::stderr(), "{warning}").expect("written");
        let pid = std::fs::read_to_string(self.lab.data(node).with_extension("pid")).expect("the node runs");
        ProcessOutput::of(program("prlimit").args(["--core=0", "--fsize=0", "--pid", pid.trim()]), b"").ok();
        sleep(duration);
        self.lab.act("kill", node);
        self.lab.act("start", node);
    }
}

/// Waits until another node reports one of these nodes as impaired, and none of them leads a group or a spool.
fn wait_for_handover(clients: &Clients, impaired: &[u64]) {
    let (began, observer) = (Instant::now(), (1..=3).find(|node| !impaired.contains(node)).expect("a third node"));
    wait_for("the handover", || {
        let status = clients.send(observer as usize - 1, "GET", "/v1/admin/cluster", &[], "").json();
        let groups = status["groups"]
            .as_array()?
            .iter()
            .chain([&status["control"], &status["pds"]])
            .map(|group| &group["leader"]);
        let spools = status["spools"].as_array()?.iter().filter(|spool| spool["epoch"] != 0);
        let mut leaders = groups.chain(spools.map(|spool| &spool["primary"]));
        let moved = leaders.all(|leader| leader.as_u64().is_some_and(|node| !impaired.contains(&node)));
        let reported = impaired.iter().any(|node| status["nodes"][*node as usize - 1]["impairment"].is_string());
        (moved && reported && status["healthy"] == false).then_some(())
    });
    println!("         handed over after {:.1} s", began.elapsed().as_secs_f64());
}
