//! A TCP proxy that can break stream requests and queue requests separately. The two kinds never share a connection.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;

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
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let proxy = Self { port: listener.local_addr().expect("bound").port(), links: Arc::default() };
        let links = proxy.links.clone();
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let links = links.clone();
                thread::spawn(move || serve(&client, server_port, &links));
            }
        });
        proxy
    }

    pub fn set_streams(&self, link: Link) {
        self.links.lock().expect("no holder panics").streams = link;
    }

    pub fn set_queues(&self, link: Link) {
        self.links.lock().expect("no holder panics").queues = link;
    }
}

fn serve(client: &TcpStream, server_port: u16, links: &Mutex<Links>) {
    let mut start = [0; 16];
    let (Ok(_), Ok(server)) = (client.peek(&mut start), TcpStream::connect(("127.0.0.1", server_port))) else { return };
    let link = || {
        let links = links.lock().expect("no holder panics");
        if start.starts_with(b"POST /v1/queues") { links.queues } else { links.streams }
    };
    thread::scope(|scope| {
        scope.spawn(|| copy(client, &server, || link() != Link::Cut));
        copy(&server, client, || link() == Link::Up);
    });
}

fn copy(mut from: &TcpStream, mut to: &TcpStream, passes: impl Fn() -> bool) {
    drop(to.set_nodelay(true));
    let mut buffer = [0; 16 << 10];
    while let Ok(count @ 1..) = from.read(&mut buffer) {
        if !passes() || to.write_all(&buffer[..count]).is_err() {
            break;
        }
    }
    drop(from.shutdown(Shutdown::Both));
    drop(to.shutdown(Shutdown::Both));
}
