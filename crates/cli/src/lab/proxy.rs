//! TCP proxies between the nodes of `highwater lab`, which simulate network partitions.
//!
//! Each node's peer listener is behind a proxy. A cut link delivers nothing and reports no error, like a real
//! partition.

use super::layout::{Node, bind, loopback};
use highwater_peer::Hello;
use std::collections::BTreeSet;
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::{Shutdown, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

const HEAL_POLL: Duration = Duration::from_millis(20);

#[derive(Clone, Default)]
pub struct Network(Arc<Mutex<BTreeSet<Cut>>>);

/// `(node, Some(to))` blocks what `node` sends to `to`. `(node, None)` blocks all its peer traffic in both directions.
type Cut = (u64, Option<u64>);

impl Network {
    pub fn cuts(&self) -> MutexGuard<'_, BTreeSet<Cut>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts a node's proxy, which runs until the process ends.
    pub fn attach(&self, node: Node) -> anyhow::Result<()> {
        let (listener, network) = (bind(node.proxy_port)?, self.clone());
        thread::spawn(move || {
            for source in listener.incoming().flatten() {
                let network = network.clone();
                thread::spawn(move || network.relay(&source, node));
            }
        });
        Ok(())
    }

    fn relay(&self, mut source: &TcpStream, node: Node) -> io::Result<()> {
        source.set_read_timeout(Some(Duration::from_secs(10)))?;
        let hello = Hello::read(&mut source)?;
        // Each connection carries traffic in one direction.
        let blocking = [(hello.from, None), (node.id, None), (hello.from, Some(node.id))];
        let is_cut = || self.cuts().iter().any(|cut| blocking.contains(cut));
        source.set_read_timeout(Some(HEAL_POLL))?;
        while is_cut() {
            // Ends when the source gives up, so that its attempts do not pile up during a long cut.
            if !source.peek(&mut [0]).is_err_and(|error| error.kind() == ErrorKind::WouldBlock) {
                return Ok(());
            }
        }
        source.set_read_timeout(None)?;
        let mut target = TcpStream::connect(loopback(node.peer_port))?;
        source.set_nodelay(true)?;
        target.set_nodelay(true)?;
        target.write_all(&hello.encode())?;
        thread::scope(|scope| {
            scope.spawn(|| pump(&target, source, is_cut));
            pump(source, &target, is_cut);
        });
        Ok(())
    }
}

/// Copies bytes, and the end of the connection, whenever the link is not cut.
fn pump(mut from: &TcpStream, mut to: &TcpStream, is_cut: impl Fn() -> bool) {
    let mut buffer = vec![0; 64 << 10];
    loop {
        let length = from.read(&mut buffer).unwrap_or(0);
        while is_cut() {
            thread::sleep(HEAL_POLL);
        }
        if length == 0 || to.write_all(&buffer[..length]).is_err() {
            return drop((from.shutdown(Shutdown::Both), to.shutdown(Shutdown::Both)));
        }
    }
}
