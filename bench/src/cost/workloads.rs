//! The operations whose cost is counted.

use super::callgrind::{self, Counts};
use crate::application::Application;
use crate::daemon::{Daemon, retry};
use crate::load::{self, Client, Until};
use crate::nodes::{Nodes, PREFIX, Retry, Setup};
use crate::{cluster, queues};
use anyhow::Result;
use std::net::SocketAddr;
use std::path::Path;

const CONNECTIONS: usize = 64;
const REQUESTS: usize = 6_400;
const COMMITS: usize = 1_280;

/// Takes a row's name and its counts for one operation.
pub type Report<'a> = &'a mut dyn FnMut(String, Counts);

pub struct Workloads<'a> {
    pub setup: Setup<'a>,
    pub extension: &'a Path,
    pub profiles: &'a Path,
    /// Selects the rows whose names contain it.
    pub only: &'a str,
    pub report: Report<'a>,
}

impl Workloads<'_> {
    pub fn run(&mut self) -> Result<()> {
        self.servers("one node", 1)?;
        self.servers("three nodes", 3)?;
        self.applications()
    }

    /// Counts a second run of `work`, which gets a number of operations. The first one warms the processes up.
    fn count(
        &mut self,
        name: String,
        pids: &[u32],
        operations: usize,
        mut work: impl FnMut(usize) -> Result<()>,
    ) -> Result<()> {
        // The first requests under Valgrind are slow enough to cause an election.
        retry(|| work(operations / 10))?;
        let kept = self.profiles.join(name.replace([':', ','], "").replace(' ', "-"));
        let counts = callgrind::count(self.setup.directory, pids, &kept, || work(operations))?;
        (self.report)(name, counts.per(operations));
        Ok(())
    }

    fn servers(&mut self, size: &str, count: usize) -> Result<()> {
        if !size.contains(self.only) {
            return Ok(());
        }
        let nodes = Nodes::launch(self.setup, count, &[], callgrind::launcher(self.setup.directory))?;
        let pids = Vec::from_iter(nodes.all.iter().map(Daemon::pid));
        let name = |operation: &str| format!("{size}: {operation}");
        let address = |node: usize| nodes.all[node % count].address;

        let appends = Vec::from_iter(cluster::appends(&nodes.subject(0), CONNECTIONS, 256)?.into_iter().map(Retry));
        let leaders = cluster::leaders(&nodes, CONNECTIONS)?;
        let direct = Vec::from_iter(leaders.iter().map(|leader| address(*leader)));
        self.count(name("append"), &pids, REQUESTS, requests(&direct, &appends))?;
        self.count(name("append, 1 writer"), &pids, REQUESTS / 10, requests(&direct, &appends[..1]))?;
        if count > 1 {
            let followers = Vec::from_iter(leaders.iter().map(|leader| address(leader + 1)));
            self.count(name("append, forwarded"), &pids, REQUESTS, requests(&followers, &appends))?;
        }

        queues::create(&nodes)?;
        let primary = retry(|| queues::primary(&nodes))?;
        let sends = vec![Retry(queues::send()); CONNECTIONS];
        self.count(name("send"), &pids, REQUESTS, requests(&[address(primary)], &sends))?;
        if count > 1 {
            self.count(name("send, forwarded"), &pids, REQUESTS, requests(&[address(primary + 1)], &sends))?;
        }
        self.count(
            name("receive and ack"),
            &pids,
            REQUESTS / 2,
            requests(&[address(primary)], &queues::workers(None)),
        )?;

        let url = format!("http://{}{PREFIX}/db", address(0));
        let mut application = Application::start(&[], 128, Some((self.extension, &url)))?;
        self.count(name("commit"), &pids, COMMITS, |commits| application.commit(commits / 128, true))
    }

    fn applications(&mut self) -> Result<()> {
        let nodes = Nodes::start(self.setup, 1)?;
        let launcher = callgrind::launcher(self.setup.directory);
        for (operation, databases, is_durable) in
            [("commit", 1, false), ("durable commit", 1, true), ("durable commit, 128 databases", 128, true)]
        {
            let url = format!("http://{}{PREFIX}/db{databases}-{is_durable}", nodes.all[0].address);
            for (side, replication) in [("extension", Some((self.extension, url.as_str()))), ("stock SQLite", None)] {
                if !side.contains(self.only) {
                    continue;
                }
                let mut application = Application::start(&launcher, databases, replication)?;
                let pids = [application.pid()];
                let work = |commits| application.commit(commits / databases, is_durable);
                self.count(format!("{side}: {operation}"), &pids, COMMITS, work)?;
            }
        }
        Ok(())
    }
}

/// Divides a number of operations among the clients.
fn requests(addresses: &[SocketAddr], clients: &[impl Client + Clone]) -> impl FnMut(usize) -> Result<()> {
    |operations| load::drive(addresses, clients.to_vec(), Until::Operations(operations / clients.len())).map(drop)
}
