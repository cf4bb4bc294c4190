//! Injects one fault at a time, and repairs it.

use super::clients::{Clients, TEXT, below};
use super::disk::Disk;
use crate::bed::{Ran, highwater, program, text, wait_for};
use crate::lab::Lab;
use std::io::Write as _;
use std::thread::sleep;
use std::time::Duration;

#[derive(Debug, Clone, Copy)]
pub enum Fault {
    Kill,
    Pause,
    Partition,
    Wipe,
    KillAll,
    FullDisk,
}

pub const FAULTS: [Fault; 6] =
    [Fault::Kill, Fault::Pause, Fault::Partition, Fault::Wipe, Fault::KillAll, Fault::FullDisk];

pub struct Injector<'a> {
    lab: &'a Lab,
    /// The file system of each node that was moved to one of its own.
    disks: [Option<Disk>; 3],
}

impl<'a> Injector<'a> {
    pub fn new(lab: &'a Lab) -> Self {
        Self { lab, disks: Default::default() }
    }

    /// In turn the spool's primary, the database's leader and any node.
    pub fn victim(&self, round: usize) -> u64 {
        let primary = || {
            self.lab.status()["spools"].as_array()?.iter().find(|spool| spool["name"] == "chaos")?["primary"].as_u64()
        };
        match round % 5 {
            0 | 2 => wait_for("a primary", primary),
            1 | 3 => self.lab.leader("chaos/db"),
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
            Fault::FullDisk => return self.fill_disk(clients, node, duration),
        };
        nodes.clone().for_each(|node| self.lab.act(action, node));
        if !matches!(fault, Fault::KillAll) {
            sleep(duration);
        }
        nodes.for_each(|node| self.lab.act(repair, node));
    }

    fn fill_disk(&mut self, clients: &Clients, node: u64, duration: Duration) {
        let (lab, data, client) = (self.lab, self.lab.data(node), node as usize - 1);
        if !data.is_symlink() {
            let Some(disk) = Disk::mount() else { return self.limit_file_size(node, duration) };
            lab.act("kill", node);
            Ran::of(program("mv").arg(&data).arg(disk.path.join("data")), b"").ok();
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
        clients.insist(client, "PUT", filler, &[TEXT], "");
        disk.fill();
        // Uses up both preallocated WAL segments. The other nodes must keep accepting writes.
        let leader = lab.leader("chaos/filler");
        for _ in 0..(128 << 20) / chunk.len() {
            clients.insist(leader as usize - 1, "POST", filler, &[TEXT], &chunk);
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
        Ran::of(program("prlimit").args(["--core=0", "--fsize=0", "--pid", pid.trim()]), b"").ok();
        sleep(duration);
        self.lab.act("kill", node);
        self.lab.act("start", node);
    }
}
