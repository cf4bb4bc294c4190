//! The server that the tenants' databases send to: the production node and queue state machine, behind a network that
//! has outages.

use crate::invariants::{Checked, Invariant, hold, violated};
use crate::message::{ClientRequest, Reply};
use crate::outbox::spool::Spool;
use crate::server::{CrashKind, Server};
use crate::swarm::Swarm;
use crate::wire;
use highwater_base::random::SplitMix;
use highwater_base::{Incarnation, Offset, Random};
use highwater_node::shard::Answer;
use highwater_sqlite::batch::CONTENT_TYPE;
use highwater_sqlite::bind::BoundStream;
use highwater_stream::{Create, Operation};

const REQUEST_BYTES_MAX: u64 = 60 << 10;
/// The token of the only request that the node has at a time.
const TOKEN: u64 = 1;

/// What happens to requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Link {
    Up,
    /// The server is down, and connections are refused at once.
    Refused,
    /// Requests time out without arriving.
    Silent,
    /// Requests are applied, and then time out.
    LosesResponses,
}

pub struct Service {
    pub server: Server,
    pub spool: Spool,
    pub link: Link,
}

impl Service {
    pub fn start(random: &mut SplitMix) -> Checked<Self> {
        let swarm = Swarm { segment_bytes: 1 << 20, checkpoint_bytes: 256 << 10, ..Swarm::draw(random) };
        let server = Server::new(&swarm, random.next_u64());
        let mut service = Self { server, spool: Spool::new(), link: Link::Refused };
        service.set_link(Link::Up)?;
        Ok(service)
    }

    pub fn set_link(&mut self, link: Link) -> Checked {
        self.link = link;
        if link == Link::Refused {
            self.server.crash(CrashKind::Power);
            self.spool.fail_over();
        } else if !self.server.is_up() {
            let started = self.server.start()?;
            hold(Invariant::Heals, started.is_ok(), || format!("the server does not start: {started:?}"))?;
            self.server.sync();
        }
        Ok(())
    }

    pub fn create_stream(&mut self, path: &str, random: &mut SplitMix) -> Checked<BoundStream> {
        let incarnation = Incarnation::issue(random);
        let create = Create {
            content_type: CONTENT_TYPE.to_owned(),
            closed: false,
            incarnation: None,
            new_incarnation: incarnation,
            expiry: None,
            body: bytes::Bytes::new(),
        };
        self.server.write(TOKEN, path.to_owned(), Operation::Create(create), 0);
        self.next_answer()?;
        let cluster_id = self.server.cluster_id().to_owned();
        let protocol = highwater_client::PROTOCOL;
        Ok(BoundStream { url: path.to_owned(), incarnation, cluster_id, protocol, end: Offset(0) })
    }

    /// Runs a replicator's request to its end.
    pub fn execute(&mut self, request: &ClientRequest, now_ms: u64) -> Checked<Reply> {
        self.server.set_time(now_ms);
        match request {
            ClientRequest::Write { path, operation, .. } => {
                self.server.write(TOKEN, path.clone(), operation.clone(), now_ms);
            }
            ClientRequest::Head { path } => self.server.head(TOKEN, path.clone(), now_ms),
            ClientRequest::Read(read) => self.server.read(TOKEN, read.clone()),
            _ => unreachable!("a replicator sends no other request"),
        }
        let reply = match (self.next_answer()?, request) {
            (Answer::Write(answer), _) => Reply::Written(wire::written(request.kind(), &answer)),
            (Answer::Head(answer), _) => Reply::Head(wire::head(self.server.cluster_id(), REQUEST_BYTES_MAX, answer)),
            (Answer::Read(Ok(Ok(located))), ClientRequest::Read(read)) => {
                self.server.defer_fetch(TOKEN, read.clone(), located);
                let Some(Ok(answer)) = self.server.fetch(TOKEN) else {
                    return violated(Invariant::AcknowledgedIsThere, format!("cannot {}", request.describe()));
                };
                Reply::Read(wire::read_response(Ok(Ok(answer))))
            }
            (Answer::Read(Ok(Err(rejection))), _) => Reply::Read(wire::read_response(Ok(Err(rejection)))),
            _ => request.unanswered("the server is unavailable"),
        };
        self.server.checkpoint();
        Ok(reply)
    }

    fn next_answer(&mut self) -> Checked<Answer> {
        for _ in 0..10 {
            self.server.turn();
            self.server.sync();
            self.server.check_invariants()?;
            if let Some((_, answer)) = self.server.answers().into_iter().find(|(token, _)| *token == TOKEN) {
                return Ok(answer);
            }
            self.server.checkpoint();
        }
        violated(Invariant::Heals, "the server does not respond")
    }
}
