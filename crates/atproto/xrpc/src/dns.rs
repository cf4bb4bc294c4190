//! A DNS client that queries recursive name servers, because the system resolver cannot look up TXT records.

use highwater_http::outbound::{Resolver, Resolving};
use simple_dns::rdata::RData;
use simple_dns::{CLASS, Name, Packet, PacketFlag, Question, RCODE, TYPE};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, UdpSocket};

const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(1_500);
const ATTEMPTS: usize = 3;

/// A stub resolver. The default has no name servers, so every lookup fails.
#[derive(Debug, Clone, Default)]
pub struct Dns {
    servers: Servers,
}

#[derive(Debug, Clone, Default)]
enum Servers {
    #[default]
    None,
    System,
    Listed(Vec<SocketAddr>),
}

impl Dns {
    /// Queries these servers in turn.
    #[must_use]
    pub fn new(servers: Vec<SocketAddr>) -> Self {
        Self { servers: Servers::Listed(servers) }
    }

    /// Queries the servers that `/etc/resolv.conf` lists at the time.
    #[must_use]
    pub fn system() -> Self {
        Self { servers: Servers::System }
    }

    pub(crate) async fn txt(&self, name: &str) -> io::Result<Vec<String>> {
        let text = |record| if let RData::TXT(text) = record { String::try_from(text).ok() } else { None };
        Ok(self.query(name, TYPE::TXT).await?.into_iter().filter_map(text).collect())
    }

    async fn query(&self, name: &str, kind: TYPE) -> io::Result<Vec<RData<'static>>> {
        let servers = match &self.servers {
            Servers::None => Vec::new(),
            Servers::Listed(servers) => servers.clone(),
            Servers::System => {
                name_servers(&tokio::task::spawn_blocking(|| std::fs::read_to_string("/etc/resolv.conf")).await??)
            }
        };
        let mut query =
            Packet::new_query(getrandom::u32().map_err(|error| io::Error::other(error.to_string()))? as u16);
        query.set_flags(PacketFlag::RECURSION_DESIRED);
        query.questions.push(Question::new(
            Name::new(name).map_err(io::Error::other)?,
            kind.into(),
            CLASS::IN.into(),
            false,
        ));
        let mut failure = io::Error::other("no name server is configured");
        for server in servers.iter().cycle().take(ATTEMPTS) {
            match tokio::time::timeout(ATTEMPT_TIMEOUT, exchange(*server, &query)).await {
                Ok(Ok(records)) => return Ok(records),
                Ok(Err(error)) => failure = error,
                Err(elapsed) => failure = elapsed.into(),
            }
        }
        Err(failure)
    }
}

fn name_servers(resolv_conf: &str) -> Vec<SocketAddr> {
    let address = |line: &str| line.trim().strip_prefix("nameserver")?.split_whitespace().next()?.parse().ok();
    resolv_conf.lines().filter_map(address).map(|address| SocketAddr::new(address, 53)).collect()
}

async fn exchange(server: SocketAddr, query: &Packet<'_>) -> io::Result<Vec<RData<'static>>> {
    highwater_http::outbound::rehearsal::check()?;
    let request = query.build_bytes_vec().map_err(io::Error::other)?;
    let any: IpAddr = if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(server).await?;
    socket.send(&request).await?;
    let mut bytes = Vec::with_capacity(4_096);
    socket.recv_buf(&mut bytes).await?;
    if !Packet::parse(&bytes).is_ok_and(|reply| !reply.has_flags(PacketFlag::TRUNCATION)) {
        let mut stream = TcpStream::connect(server).await?;
        stream.write_all(&[&(request.len() as u16).to_be_bytes()[..], &request].concat()).await?;
        bytes.resize(stream.read_u16().await?.into(), 0);
        stream.read_exact(&mut bytes).await?;
    }
    let reply = Packet::parse(&bytes).map_err(io::Error::other)?;
    let name = |packet: &Packet<'_>| packet.questions.first().map(|question| question.qname.to_string().to_lowercase());
    if reply.id() != query.id() || name(&reply) != name(query) {
        return Err(io::Error::other("the name server responded to another query"));
    }
    match reply.rcode() {
        RCODE::NoError | RCODE::NameError => {
            Ok(reply.answers.into_iter().map(|record| record.rdata.into_owned()).collect())
        }
        code => Err(io::Error::other(format!("the name server responded with {code:?}"))),
    }
}

impl Resolver for Dns {
    fn resolve<'a>(&'a self, host: &'a str, port: u16) -> Resolving<'a> {
        Box::pin(async move {
            if host == "localhost" {
                return Ok(vec![(Ipv4Addr::LOCALHOST, port).into()]);
            }
            let (v4, v6) = tokio::join!(self.query(host, TYPE::A), self.query(host, TYPE::AAAA));
            let addresses = v4.into_iter().chain(v6).flatten().filter_map(|record| match record {
                RData::A(address) => Some((Ipv4Addr::from(address), port).into()),
                RData::AAAA(address) => Some((Ipv6Addr::from(address), port).into()),
                _ => None,
            });
            Ok(addresses.collect())
        })
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn name_servers_are_read_from_resolv_conf() {
        let found =
            super::name_servers("# nameserver 192.0.2.1\nsearch lan\nnameserver\t192.0.2.2 # main\nnameserver ::1\n");
        assert_eq!(format!("{found:?}"), "[192.0.2.2:53, [::1]:53]");
    }
}
