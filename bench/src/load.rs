//! The load generator. In a closed loop, each connection sends its next request after the previous response. In an open
//! loop, requests are scheduled at fixed times and latency is measured from the scheduled time.

use crate::process::Usage;
use crate::quantiles::{Quantiles, Recorder};
use crate::subject::{Subject, Template, request};
use crate::wire::Wire;
use anyhow::{Context as _, Result};
use axum::Router;
use std::net::SocketAddr;
use std::time::{Duration, Instant};
use tokio::net::TcpListener;
use tokio::runtime::Runtime;

/// A workload.
#[derive(Debug, Clone, Copy)]
pub struct Load {
    /// Connections, each with one request in flight.
    pub writers: usize,
    /// The number of streams, written round-robin.
    pub streams: usize,
    /// Bytes of every body.
    pub bytes: usize,
    /// Whether each writer is an idempotent producer.
    pub keyed: bool,
    /// Total requests per second, or `None` for a closed loop.
    pub per_second: Option<f64>,
}

impl Default for Load {
    fn default() -> Self {
        Self { writers: 1, streams: 1, bytes: 256, keyed: false, per_second: None }
    }
}

/// A workload's results.
#[derive(Debug, Clone, Copy)]
pub struct Report {
    /// Responses per second.
    pub per_second: f64,
    /// Latency to the last response byte, from the request's start or its scheduled time.
    pub latency_us: Quantiles,
    /// The server's resource use during the run, if known. Memory is sampled at the end.
    pub used: Option<Usage>,
}

impl Report {
    /// Server CPU time per request, in microseconds.
    pub fn cpu_us_each(&self) -> Option<f64> {
        self.used.map(|used| used.cpu_us as f64 / self.latency_us.count.max(1) as f64)
    }

    /// The server's voluntary context switches per request.
    pub fn switches_each(&self) -> Option<f64> {
        self.used.map(|used| used.switches as f64 / self.latency_us.count.max(1) as f64)
    }
}

/// An in-process loopback server with its own threads, stopped on drop.
pub struct Server {
    address: SocketAddr,
    runtime: Option<Runtime>,
}

impl Server {
    /// Serves `router` with the same HTTP stack as Highwater.
    pub fn start(router: Router) -> Result<Self> {
        let runtime = Runtime::new()?;
        let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0"))?;
        let address = listener.local_addr()?;
        let options = highwater_http::HttpOptions::default();
        runtime.spawn(highwater_http::serve(listener, router, options, std::future::pending()));
        Ok(Self { address, runtime: Some(runtime) })
    }

    /// The server's address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

/// Appends to streams that exist, named `{name}0` and so on.
pub fn run(subject: &Subject, name: &str, load: &Load, duration: Duration) -> Result<Report> {
    let body = vec![b'x'; load.bytes];
    let of = |number: usize| format!("{name}{}", number % load.streams);
    let requests = (0..load.writers).map(|number| {
        let template = subject.append_template(&of(number), &body, "application/octet-stream");
        Requests { template, producer: load.keyed.then(|| format!("{name}-{number}")), sent: 0, request: Vec::new() }
    });
    send(subject, requests.collect(), load.per_second, duration)
}

/// Sends the same bodies to a no-op server.
pub fn no_op(address: SocketAddr, connections: usize, bytes: usize, duration: Duration) -> Result<Report> {
    let subject =
        Subject { address, dialect: crate::subject::Dialect::DurableStreams, prefix: String::new(), pid: None };
    let template = subject.append_template("", &vec![b'x'; bytes], "application/octet-stream");
    let requests = vec![Requests { template, producer: None, sent: 0, request: Vec::new() }; connections];
    send(&subject, requests, None, duration)
}

/// The requests of one connection.
#[derive(Clone)]
struct Requests {
    template: Template,
    producer: Option<String>,
    sent: u64,
    request: Vec<u8>,
}

impl Client for Requests {
    async fn exchange(&mut self, wire: &mut Wire) -> Result<()> {
        let request = &mut self.request;
        match &self.producer {
            None if !request.is_empty() => {}
            None => self.template.write(format_args!(""), request),
            Some(id) => {
                let seq = self.sent;
                let key = format_args!("Producer-Id: {id}\r\nProducer-Epoch: 0\r\nProducer-Seq: {seq}\r\n");
                self.template.write(key, request);
            }
        }
        self.sent += 1;
        wire.round_trip(request).await.map(drop)
    }
}

/// What one connection does, in any protocol.
pub trait Client: Send + 'static {
    /// The handshake, which is not measured.
    fn open(&mut self, _: &mut Wire) -> impl Future<Output = Result<()>> + Send {
        async { Ok(()) }
    }

    /// One measured operation.
    fn exchange(&mut self, wire: &mut Wire) -> impl Future<Output = Result<()>> + Send;
}

/// An HTTP request that must succeed every time.
#[derive(Clone)]
pub struct Repeat(pub Vec<u8>);

impl Client for Repeat {
    async fn exchange(&mut self, wire: &mut Wire) -> Result<()> {
        wire.round_trip(&self.0).await.map(drop)
    }
}

/// When a connection stops.
#[derive(Clone, Copy)]
pub enum Until {
    Elapsed(Duration),
    Operations(usize),
}

/// Runs clients in a closed loop, spread evenly over the addresses.
pub fn drive(addresses: &[SocketAddr], clients: Vec<impl Client>, until: Until) -> Result<Report> {
    measure(addresses, clients, None, until)
}

fn send(subject: &Subject, requests: Vec<Requests>, per_second: Option<f64>, duration: Duration) -> Result<Report> {
    let before = subject.usage();
    let pause = per_second.map(|per_second| Duration::from_secs_f64(requests.len() as f64 / per_second));
    let report = measure(&[subject.address], requests, pause, Until::Elapsed(duration))?;
    let used = before.zip(subject.usage()).map(|(before, after)| Usage {
        cpu_us: after.cpu_us - before.cpu_us,
        memory_bytes: after.memory_bytes,
        switches: after.switches.saturating_sub(before.switches),
    });
    Ok(Report { used, ..report })
}

fn measure(
    addresses: &[SocketAddr],
    clients: Vec<impl Client>,
    pause: Option<Duration>,
    until: Until,
) -> Result<Report> {
    Runtime::new()?.block_on(async {
        let mut connected = Vec::new();
        for (mut client, address) in clients.into_iter().zip(addresses.iter().cycle()) {
            let mut wire = Wire::connect(*address).await?;
            client.open(&mut wire).await?;
            connected.push((wire, client));
        }
        let (begun, many) = (Instant::now(), connected.len() as u32);
        let tasks = (0..).zip(connected).map(|(number, (wire, client))| {
            // Staggers the connections of an open loop.
            let schedule = pause.map(|pause| (pause, pause * number / many));
            tokio::spawn(connection(wire, client, schedule, until))
        });
        let timeout = match until {
            Until::Elapsed(duration) => duration + Duration::from_secs(60),
            Until::Operations(_) => Duration::from_secs(1_800),
        };
        let mut all = Quantiles::recorder();
        for task in tasks.collect::<Vec<_>>() {
            all.merge(&tokio::time::timeout(timeout, task).await.context("the server does not respond")???);
        }
        let latency_us = all.finish();
        Ok(Report { per_second: latency_us.count as f64 / begun.elapsed().as_secs_f64(), latency_us, used: None })
    })
}

async fn connection(
    mut wire: Wire,
    mut client: impl Client,
    schedule: Option<(Duration, Duration)>,
    until: Until,
) -> Result<Recorder> {
    let mut latencies = Quantiles::recorder();
    let start = Instant::now();
    let mut due = schedule.map(|(_, first)| start + first);
    for done in 0.. {
        match until {
            Until::Elapsed(duration) if start.elapsed() >= duration => break,
            Until::Operations(count) if done >= count => break,
            _ => {}
        }
        if let Some(due) = due {
            tokio::time::sleep_until(due.into()).await;
        }
        let begun = due.unwrap_or_else(Instant::now);
        client.exchange(&mut wire).await?;
        latencies.record(begun.elapsed());
        due = due.zip(schedule).map(|(due, (pause, _))| due + pause);
    }
    Ok(latencies)
}

/// Sends one request on a new connection.
pub async fn get(subject: &Subject, path: &str) -> Result<crate::wire::Head> {
    Wire::connect(subject.address).await?.round_trip(&request("GET", path, "", b"")).await
}
