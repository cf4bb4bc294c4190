//! A TCP proxy that can break stream requests and queue requests separately.

use crate::tcp_proxy::{self, Verdict};
use std::sync::{Arc, Mutex};

#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub enum Link {
    #[default]
    Up,
    /// Requests do not arrive.
    Cut,
    /// Requests arrive, and their responses do not.
    LosesResponses,
}

#[derive(Default)]
struct Links {
    streams: Link,
    queues: Link,
}

pub struct Proxy {
    pub port: u16,
    links: Arc<Mutex<Links>>,
}

impl Proxy {
    pub fn to(server_port: u16) -> Self {
        let links = Arc::<Mutex<Links>>::default();
        let (inward, outward) = (links.clone(), links.clone());
        let port = tcp_proxy::start(
            server_port,
            move |is_queues: &mut Option<bool>, request| {
                // The relay checks its stream on the connection that it sends on.
                if request.starts_with(b"POST /v1/") || request.starts_with(b"HEAD /v1/") {
                    *is_queues = Some(request.starts_with(b"POST /v1/queues"));
                }
                Verdict::pass_if(link(&inward, *is_queues) != Link::Cut)
            },
            move |is_queues, _| Verdict::pass_if(link(&outward, *is_queues) == Link::Up),
        );
        Self { port, links }
    }

    pub fn set_streams(&self, link: Link) {
        self.links.lock().expect("no holder panics").streams = link;
    }

    pub fn set_queues(&self, link: Link) {
        self.links.lock().expect("no holder panics").queues = link;
    }
}

fn link(links: &Mutex<Links>, is_queues: Option<bool>) -> Link {
    let links = links.lock().expect("no holder panics");
    if is_queues == Some(true) { links.queues } else { links.streams }
}
