//! One node's listener and its links to the other nodes.

use crate::generation::Generations;
use crate::hello::{Channel, Hello, VERSION, VERSION_OLDEST};
use crate::identity::{Identity, SharedIdentity};
use crate::inbound::{self, Caller, Receiver};
use crate::outbound::{Link, LinkStatus};
use crate::send_queue::SendQueue;
use crate::tls;
use bytes::Bytes;
use highwater_base::Lock as _;
use socket2::SockRef;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io;
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::time::{Duration, Instant};

/// Connections that have not authenticated yet. A further one closes the oldest.
const HANDSHAKES_MAX: usize = 64;

/// A connection from another node.
struct Accepted {
    socket: Arc<TcpStream>,
    /// Its node and channel, once it has authenticated.
    peer: Option<(u64, Channel)>,
    generation: u64,
    /// The process that it has claimed to be, if any.
    process: Option<u64>,
}

impl Accepted {
    fn close(&self) {
        drop(self.socket.shutdown(Shutdown::Both));
    }
}

#[derive(Default)]
struct Connections {
    links: BTreeMap<(u64, Channel), Arc<Link>>,
    accepted: Vec<Accepted>,
    stopped: bool,
}

/// A node's connections. They run until [`Transport::stop`].
pub struct Transport {
    identity: SharedIdentity,
    listener: Mutex<Arc<TcpListener>>,
    receiver: Arc<dyn Receiver>,
    connections: RwLock<Connections>,
    rejection_logged: Mutex<Option<Instant>>,
    fragments_received: AtomicU64,
}

impl Transport {
    /// Starts accepting peers of `cluster_id` that hold `secret`.
    /// # Errors
    /// If no certificate or thread can be created.
    pub fn start(
        listener: TcpListener,
        cluster_id: &str,
        node: u64,
        secret: &[u8; 32],
        receiver: Arc<dyn Receiver>,
    ) -> io::Result<Arc<Self>> {
        Self::start_as(listener, cluster_id, node, Generations::default(), secret, receiver)
    }

    /// As [`Self::start`], with this node's generation and those that it requires.
    /// # Errors
    /// As [`Self::start`].
    pub fn start_as(
        listener: TcpListener,
        cluster_id: &str,
        node: u64,
        generations: Generations,
        secret: &[u8; 32],
        receiver: Arc<dyn Receiver>,
    ) -> io::Result<Arc<Self>> {
        let (client, server) = tls::configs(secret, &[]).map_err(io::Error::other)?;
        let hello = Hello {
            version: VERSION_OLDEST,
            newest: VERSION,
            cluster_id: cluster_id.to_owned(),
            from: node,
            to: 0,
            channel: Channel::Calls,
        };
        let identity = SharedIdentity::new(Identity { hello, generations, client, server });
        let listener = Arc::new(listener);
        let transport = Arc::new(Self {
            identity,
            listener: Mutex::new(Arc::clone(&listener)),
            receiver,
            connections: RwLock::default(),
            rejection_logged: Mutex::default(),
            fragments_received: AtomicU64::new(0),
        });
        transport.spawn_listener(listener)?;
        Ok(transport)
    }

    fn spawn_listener(self: &Arc<Self>, listener: Arc<TcpListener>) -> io::Result<()> {
        let transport = Arc::clone(self);
        std::thread::Builder::new().name("peer-accept".to_owned()).spawn(move || transport.listen(&listener)).map(drop)
    }

    fn listener(&self) -> MutexGuard<'_, Arc<TcpListener>> {
        self.listener.locked()
    }

    /// Stops accepting peers, which frees the port. Established connections stay.
    pub fn close_listener(&self) {
        drop(SockRef::from(&**self.listener()).shutdown(Shutdown::Both));
    }

    /// Accepts peers on another listener.
    /// # Errors
    /// If no thread can be created.
    pub fn set_listener(self: &Arc<Self>, listener: TcpListener) -> io::Result<()> {
        let listener = Arc::new(listener);
        self.close_listener();
        *self.listener() = Arc::clone(&listener);
        self.spawn_listener(listener)
    }

    /// For new connections: presents `secret`, and accepts it and `others`.
    /// # Errors
    /// If no certificate can be created.
    pub fn set_secrets(&self, secret: &[u8; 32], others: &[[u8; 32]]) -> io::Result<()> {
        let (client, server) = tls::configs(secret, others).map_err(io::Error::other)?;
        let mut identity = self.identity.lock();
        identity.client = client;
        identity.server = server;
        Ok(())
    }

    /// Closes every connection, so that each peer has to authenticate again.
    pub fn reconnect(&self) {
        let connections = self.read();
        for link in connections.links.values() {
            link.reconnect();
        }
        for accepted in &connections.accepted {
            accepted.close();
        }
    }

    fn read(&self) -> RwLockReadGuard<'_, Connections> {
        self.connections.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> RwLockWriteGuard<'_, Connections> {
        self.connections.write().unwrap_or_else(PoisonError::into_inner)
    }

    /// Connects to exactly these nodes from now on.
    /// # Errors
    /// If no thread can be created.
    pub fn set_peers(&self, addresses: &BTreeMap<u64, String>) -> io::Result<()> {
        self.set_candidates(&addresses.iter().map(|(node, address)| (*node, vec![address.clone()])).collect())
    }

    /// As [`Self::set_peers`], with the addresses at which to look for each node, in order.
    /// # Errors
    /// If no thread can be created.
    pub fn set_candidates(&self, candidates: &BTreeMap<u64, Vec<String>>) -> io::Result<()> {
        let Connections { links, stopped, .. } = &mut *self.write();
        for (_, link) in links.extract_if(.., |(node, _), _| !candidates.contains_key(node)) {
            link.stop();
        }
        if *stopped {
            return Ok(());
        }
        for (&to, addresses) in candidates {
            for channel in [Channel::Replication, Channel::Calls] {
                match links.entry((to, channel)) {
                    Entry::Occupied(entry) => entry.get().set_candidates(addresses),
                    Entry::Vacant(entry) => {
                        let receiver = Arc::clone(&self.receiver);
                        entry.insert(Link::start(addresses.clone(), to, channel, self.identity.clone(), receiver)?);
                    }
                }
            }
        }
        Ok(())
    }

    /// Closes the connections of each node and process for which `counts` does not hold.
    pub fn retain_processes(&self, counts: impl Fn(u64, u64) -> bool) {
        let connections = self.read();
        for accepted in &connections.accepted {
            if accepted.peer.zip(accepted.process).is_some_and(|((node, _), process)| !counts(node, process)) {
                accepted.close();
            }
        }
        for ((node, _), link) in &connections.links {
            if link.process().is_some_and(|process| !counts(*node, process)) {
                link.reconnect();
            }
        }
    }

    /// Rejects new connections of nodes that do not support this protocol version.
    pub fn require_version(&self, version: u16) {
        self.identity.lock().hello.version = version;
    }

    /// Accepts only these or later generations of nodes from now on, and closes the connections of earlier ones.
    pub fn require_generations(&self, required: BTreeMap<u64, u64>) {
        let mut identity = self.identity.lock();
        identity.generations.required = required;
        let generations = identity.generations.clone();
        drop(identity);
        let connections = self.read();
        for accepted in &connections.accepted {
            if accepted.peer.is_some_and(|(node, _)| generations.dismissal_of(node, accepted.generation).is_some()) {
                accepted.close();
            }
        }
        for ((node, _), link) in &connections.links {
            if link.is_to_earlier(generations.required.get(node)) {
                link.reconnect();
            }
        }
    }

    /// The protocol version negotiated with a node, while it is connected.
    #[must_use]
    pub fn version(&self, node: u64) -> Option<u16> {
        let connections = self.read();
        connections
            .links
            .range((node, Channel::Replication)..=(node, Channel::Calls))
            .find_map(|(_, link)| link.version())
    }

    /// Queues a frame of flow 0 for the next flush. `false` means that it will never be sent.
    pub fn send(&self, to: u64, channel: Channel, frame: Bytes) -> bool {
        self.enqueue(to, channel, |queue, _| queue.push(0, frame))
    }

    /// Calls `push` with a connection's queue and protocol version, and returns its result; `false` without a
    /// connection.
    pub fn enqueue(&self, to: u64, channel: Channel, push: impl FnOnce(&mut SendQueue, u16) -> bool) -> bool {
        self.read().links.get(&(to, channel)).is_some_and(|link| link.enqueue(push))
    }

    /// A number that changes while large frames are being sent or received.
    #[must_use]
    pub fn bulk_progress(&self) -> u64 {
        let sent: u64 = self.read().links.values().map(|link| link.fragments_sent()).sum();
        sent + self.fragments_received.load(Ordering::Relaxed)
    }

    /// Writes the queued frames of a channel, as far as that does not block.
    pub fn flush(&self, channel: Channel) {
        for ((_, link_channel), link) in &self.read().links {
            if *link_channel == channel {
                link.flush();
            }
        }
    }

    /// Whether a node has a connection on which it can respond.
    #[must_use]
    pub fn has_inbound(&self, node: u64, channel: Channel) -> bool {
        self.read().accepted.iter().any(|accepted| accepted.peer == Some((node, channel)))
    }

    #[doc(hidden)]
    #[must_use]
    pub fn hears(&self, node: u64, channel: Channel) -> bool {
        self.has_inbound(node, channel)
    }

    /// The state of the links to each node.
    #[must_use]
    pub fn status(&self) -> BTreeMap<u64, LinkStatus> {
        let mut nodes = BTreeMap::<u64, LinkStatus>::new();
        for ((node, _), link) in &self.read().links {
            let sum = nodes.entry(*node).or_default();
            let status = link.status();
            sum.error = sum.error.take().or(status.error);
            sum.sent_bytes += status.sent_bytes;
            sum.dropped_frames += status.dropped_frames;
        }
        nodes
    }

    /// The error of each node whose address leads to a server with the wrong version, cluster, node ID or secret.
    #[must_use]
    pub fn mismatches(&self) -> BTreeMap<u64, String> {
        self.read().links.iter().filter_map(|((node, _), link)| Some((*node, link.mismatch()?))).collect()
    }

    /// Closes the listener and every connection.
    pub fn stop(&self) {
        let mut connections = self.write();
        connections.stopped = true;
        for link in std::mem::take(&mut connections.links).values() {
            link.stop();
        }
        for accepted in &connections.accepted {
            accepted.close();
        }
        self.close_listener();
    }

    fn listen(self: Arc<Self>, listener: &Arc<TcpListener>) {
        loop {
            let accepted = listener.accept();
            let mut connections = self.write();
            if connections.stopped || !Arc::ptr_eq(listener, &self.listener()) {
                return;
            }
            let Ok((socket, _)) = accepted else {
                drop(connections);
                std::thread::sleep(Duration::from_millis(100));
                continue;
            };
            let handshakes = connections.accepted.iter().rev().filter(|accepted| accepted.peer.is_none());
            for oldest in handshakes.skip(HANDSHAKES_MAX) {
                oldest.close();
            }
            let socket = Arc::new(socket);
            connections.accepted.push(Accepted {
                socket: Arc::clone(&socket),
                peer: None,
                generation: 0,
                process: None,
            });
            let transport = Arc::clone(&self);
            let spawned =
                std::thread::Builder::new().name("peer-receive".to_owned()).spawn(move || transport.serve(&socket));
            if spawned.is_err() {
                connections.accepted.pop();
            }
        }
    }

    fn serve(&self, socket: &Arc<TcpStream>) {
        if crate::formation::is_request(socket) {
            self.receiver.formation(socket);
            return self.remove_accepted(socket);
        }
        let identity = self.identity.lock().clone();
        let (caller, tls) = match inbound::accept(socket, identity, &*self.receiver, &|node| self.call_back(node)) {
            Ok(accepted) => accepted,
            Err(error) => {
                self.log_rejection(socket, &error);
                self.remove_accepted(socket);
                return;
            }
        };
        self.register_peer(socket, &caller);
        let Caller { hello, generation, .. } = caller;
        // The node may have been replaced during the handshake.
        if self.identity.lock().generations.dismissal_of(hello.from, generation).is_some() {
            return self.remove_accepted(socket);
        }
        if let Err(error) = inbound::receive(socket, tls, &hello, &*self.receiver, &self.fragments_received) {
            tracing::debug!(node = hello.from, %error, "a peer connection failed");
        }
        self.remove_accepted(socket);
        self.receiver.closed(hello.from, hello.channel);
    }

    /// Logs at most one rejected peer in ten seconds, and no plain I/O errors.
    fn log_rejection(&self, socket: &TcpStream, error: &io::Error) {
        let mut logged = self.rejection_logged.locked();
        if error.kind() == io::ErrorKind::Other && logged.is_none_or(|at| at.elapsed().as_secs() >= 10) {
            *logged = Some(Instant::now());
            let from = socket.peer_addr().map(|address| address.ip().to_string()).unwrap_or_default();
            tracing::warn!(event = "peer_rejected", from, "rejected a peer connection: {error}");
        }
    }

    fn call_back(&self, node: u64) {
        for (_, link) in self.read().links.range((node, Channel::Replication)..=(node, Channel::Calls)) {
            link.wake();
        }
    }

    fn register_peer(&self, socket: &Arc<TcpStream>, caller: &Caller) {
        let (node, channel) = (caller.hello.from, caller.hello.channel);
        let mut connections = self.write();
        if let Some(accepted) = connections.accepted.iter_mut().find(|other| Arc::ptr_eq(&other.socket, socket)) {
            accepted.peer = Some((node, channel));
            accepted.generation = caller.generation;
            accepted.process = caller.process;
        }
        // The node is back: connect to it without waiting for the next attempt.
        if let Some(link) = connections.links.get(&(node, channel)) {
            link.wake();
        }
    }

    fn remove_accepted(&self, socket: &Arc<TcpStream>) {
        self.write().accepted.retain(|other| !Arc::ptr_eq(&other.socket, socket));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc;

    struct Inbox(mpsc::SyncSender<Bytes>);

    impl Receiver for Inbox {
        fn frames(&self, _: u64, _: Channel, frames: Vec<Bytes>) {
            for frame in frames {
                drop(self.0.send(frame));
            }
        }

        fn closed(&self, _: u64, _: Channel) {}
    }

    /// Node 1 of cluster `a` with secret 1, which expects node 2 at the other transport.
    fn pair(cluster: &str, node: u64, secret: u8) -> ([Arc<Transport>; 2], mpsc::Receiver<Bytes>) {
        let (sender, inbox) = mpsc::sync_channel(0);
        let pair = [("a", 1, 1), (cluster, node, secret)].map(|(cluster, node, secret)| {
            let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
            Transport::start(listener, cluster, node, &[secret; 32], Arc::new(Inbox(sender.clone()))).expect("starts")
        });
        pair[0].set_peers(&[(2, pair[1].listener().local_addr().expect("bound").to_string())].into()).expect("threads");
        (pair, inbox)
    }

    fn stop(pair: &[Arc<Transport>]) {
        for transport in pair {
            transport.stop();
        }
    }

    fn wait_for<T>(mut poll: impl FnMut() -> Option<T>) -> T {
        for _ in 0..3_000 {
            std::thread::sleep(Duration::from_millis(10));
            if let Some(value) = poll() {
                return value;
            }
        }
        panic!("timed out");
    }

    #[test]
    fn stalled_peer_gets_buffered_frames_in_order() {
        let (pair, inbox) = pair("a", 2, 1);
        let frame = |number: usize| Bytes::from(vec![number as u8; (1 << 20) + number]);
        let send = |number: &usize| {
            let sent = pair[0].send(2, Channel::Replication, frame(*number));
            pair[0].flush(Channel::Replication);
            sent
        };
        wait_for(|| send(&0).then_some(()));
        assert_eq!(pair[0].version(2), Some(VERSION));
        let accepted = (1..200).take_while(send).count();
        assert!((31..100).contains(&accepted), "{accepted} MiB were accepted");
        assert!((0..=accepted).all(|number| inbox.recv_timeout(Duration::from_secs(30)) == Ok(frame(number))));
        stop(&pair);
    }

    /// Forwards connections to `target`, and delays what comes back.
    fn slow_return_path(target: String) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = listener.local_addr().expect("bound").to_string();
        std::thread::spawn(move || {
            for mut client in listener.incoming().flatten() {
                let Ok(mut server) = std::net::TcpStream::connect(&target) else { return };
                let mut from_client = client.try_clone().expect("a descriptor");
                let mut to_server = server.try_clone().expect("a descriptor");
                std::thread::spawn(move || std::io::copy(&mut from_client, &mut to_server));
                std::thread::spawn(move || {
                    let mut buffer = [0; 16 << 10];
                    while let Ok(length @ 1..) = std::io::Read::read(&mut server, &mut buffer) {
                        std::thread::sleep(Duration::from_millis(200));
                        drop(std::io::Write::write_all(&mut client, &buffer[..length]));
                    }
                });
            }
        });
        address
    }

    /// A node sends calls as soon as its peer has connected to it. A dropped response would leave a joining node
    /// without replicas for ten minutes.
    #[test]
    fn a_response_is_queued_as_soon_as_the_caller_hears_this_node() {
        let (sender, inbox) = mpsc::sync_channel(16);
        let pair = [1, 2].map(|node| {
            let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
            Transport::start(listener, "a", node, &[1; 32], Arc::new(Inbox(sender.clone()))).expect("starts")
        });
        let proxy = slow_return_path(pair[1].listener().local_addr().expect("bound").to_string());
        pair[0].set_peers(&[(2, proxy)].into()).expect("threads");
        wait_for(|| pair[1].has_inbound(1, Channel::Calls).then_some(()));
        assert!(pair[0].send(2, Channel::Calls, Bytes::from_static(b"response")));
        pair[0].flush(Channel::Calls);
        assert_eq!(inbox.recv_timeout(Duration::from_secs(30)), Ok(Bytes::from_static(b"response")));
        stop(&pair);
    }

    #[test]
    fn an_address_that_leads_to_another_node_is_passed_over() {
        let (right, _inbox) = pair("a", 2, 1);
        let (wrong, _other_inbox) = pair("a", 3, 1);
        let address = |pair: &[Arc<Transport>; 2]| pair[1].listener().local_addr().expect("bound").to_string();
        right[0].set_candidates(&[(2, vec![address(&wrong)])].into()).expect("threads");
        wait_for(|| right[0].status().remove(&2)?.error.filter(|error| error.contains("it is node 3")));
        right[0].set_candidates(&[(2, vec![address(&wrong), address(&right)])].into()).expect("threads");
        wait_for(|| right[0].version(2));
        stop(&right);
        stop(&wrong);
    }

    #[test]
    fn two_secrets_work_together_until_the_old_one_is_dropped() {
        let (pair, _inbox) = pair("a", 2, 9);
        pair[0].set_secrets(&[1; 32], &[[9; 32]]).expect("certificates");
        pair[1].set_secrets(&[9; 32], &[[1; 32]]).expect("certificates");
        wait_for(|| pair[1].has_inbound(1, Channel::Calls).then_some(()));
        pair[1].set_secrets(&[9; 32], &[]).expect("certificates");
        pair[1].reconnect();
        wait_for(|| pair[0].status().remove(&2)?.error.filter(|_| !pair[1].has_inbound(1, Channel::Calls)));
        stop(&pair);
    }

    #[test]
    fn replaced_and_removed_nodes_lose_their_connections_and_learn_why() {
        for (required, expected) in [(1, "this node was replaced"), (crate::generation::REMOVED, "was removed")] {
            let (pair, _inbox) = pair("a", 2, 1);
            wait_for(|| pair[1].has_inbound(1, Channel::Calls).then_some(()));
            pair[1].require_generations([(1, required)].into());
            wait_for(|| pair[0].status().remove(&2)?.error.filter(|error| error.contains(expected)));
            assert!(!pair[1].has_inbound(1, Channel::Calls));
            stop(&pair);
        }
    }

    #[test]
    fn handshake_errors_name_their_cause() {
        for (cluster, node, secret, expected) in
            [("a", 2, 9, "wrong certificate"), ("b", 2, 1, "wrong cluster id"), ("a", 3, 1, "wrong node id")]
        {
            let (pair, _inbox) = pair(cluster, node, secret);
            let error = wait_for(|| pair[0].status().remove(&2)?.error);
            assert!(error.contains(expected), "{error}");
            wait_for(|| pair[0].mismatches().remove(&2).filter(|error| error.contains(expected)));
            assert!(
                !pair[0].send(2, Channel::Calls, Bytes::from_static(b"x")) && !pair[1].has_inbound(1, Channel::Calls)
            );
            let own = pair[0].identity.lock().hello.clone();
            let later = Hello { version: VERSION + 1, newest: VERSION + 1, ..own.clone() };
            assert!(own.check(&later).expect_err("differs").to_string().contains("wrong version"));
            stop(&pair);
        }
    }
}
