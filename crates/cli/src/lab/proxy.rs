//! TCP proxies between the nodes of `highwater lab`, which simulate network partitions and slow links.
//!
//! Each node's peer listener is behind a proxy. A cut link delivers nothing and reports no error, like a real
//! partition.

use super::layout::{Node, bind, loopback};
use super::link::{LinkLimits, Uplinks};
use highwater_base::Lock as _;
use highwater_peer::Hello;
use socket2::SockRef;
use std::collections::BTreeSet;
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::{Shutdown, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard, mpsc};
use std::thread;
use std::time::{Duration, Instant};

const HEAL_POLL: Duration = Duration::from_millis(20);

/// On a limited link: the size of a proxy's receive buffer and of its reads, and how many of those may be in flight.
const BUFFER_BYTES: usize = 64 << 10;
const READ_BYTES: usize = 16 << 10;
const READS_MAX: usize = 1_024;

#[derive(Clone)]
pub struct Network {
    cuts: Arc<Mutex<BTreeSet<Cut>>>,
    limits: LinkLimits,
    uplinks: Arc<Uplinks>,
}

/// `(node, Some(to))` blocks what `node` sends to `to`. `(node, None)` blocks all its peer traffic in both directions.
type Cut = (u64, Option<u64>);

impl Network {
    pub(super) fn new(limits: LinkLimits) -> Self {
        Self { cuts: Arc::default(), limits, uplinks: Arc::default() }
    }

    pub fn cuts(&self) -> MutexGuard<'_, BTreeSet<Cut>> {
        self.cuts.locked()
    }

    /// Starts a node's proxy, which runs until the process ends.
    pub fn attach(&self, node: Node) -> anyhow::Result<()> {
        let (listener, network) = (bind(node.proxy_port)?, self.clone());
        if self.limits.link_rate.is_some() {
            // The default would queue seconds of data.
            SockRef::from(&listener).set_recv_buffer_size(BUFFER_BYTES)?;
        }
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
            scope.spawn(|| self.pump(node.id, &target, source, &is_cut));
            self.pump(hello.from, source, &target, &is_cut);
        });
        Ok(())
    }

    /// Copies what a node sends on one connection, until that ends.
    fn pump(&self, node: u64, mut from: &TcpStream, to: &TcpStream, is_cut: &(impl Fn() -> bool + Sync)) {
        let LinkLimits { link_rate, link_delay } = self.limits;
        let mut buffer = vec![0; if link_rate.is_some() { READ_BYTES } else { BUFFER_BYTES }];
        let (delayed, arrivals) = mpsc::sync_channel::<(Instant, Vec<u8>)>(READS_MAX);
        thread::scope(|scope| {
            if link_delay.is_some() {
                scope.spawn(move || {
                    for (arrival, bytes) in arrivals {
                        sleep_until(arrival);
                        if !deliver(&bytes, from, to, is_cut) {
                            return;
                        }
                    }
                });
            }
            loop {
                let length = from.read(&mut buffer).unwrap_or(0);
                if let Some(rate) = link_rate {
                    sleep_until(self.uplinks.reserve(
                        node,
                        Duration::from_secs_f64(length as f64 / rate),
                        Instant::now(),
                    ));
                }
                let is_open = match link_delay {
                    Some(delay) => delayed.send((Instant::now() + delay, buffer[..length].to_vec())).is_ok(),
                    None => deliver(&buffer[..length], from, to, is_cut),
                };
                if !is_open || length == 0 {
                    return;
                }
            }
        });
    }
}

fn sleep_until(time: Instant) {
    thread::sleep(time.saturating_duration_since(Instant::now()));
}

/// Passes on bytes, or with none the end of the connection, once the link is not cut. Returns whether it is still open.
fn deliver(bytes: &[u8], from: &TcpStream, mut to: &TcpStream, is_cut: impl Fn() -> bool) -> bool {
    while is_cut() {
        thread::sleep(HEAL_POLL);
    }
    let is_open = !bytes.is_empty() && to.write_all(bytes).is_ok();
    if !is_open {
        drop((from.shutdown(Shutdown::Both), to.shutdown(Shutdown::Both)));
    }
    is_open
}
