//! Limits and timeouts of the XRPC API.

use highwater_pds::names::Zone;

/// Limits and timeouts.
#[derive(Debug, Clone)]
pub struct Options {
    /// The server's public URL without a trailing slash, as used in DID documents.
    pub public_url: String,
    /// The operator's contact address.
    pub contact: Option<String>,
    /// The JSON body limit. It fits a full commit of 2,000,000 bytes, each of which may take six in JSON.
    pub json_bytes_max: usize,
    /// The limit for small JSON bodies such as a login. It fits a 2,048-byte name and a 512-byte password, at six bytes
    /// each in JSON.
    pub fields_bytes_max: usize,
    /// The limit on large JSON bodies parsed concurrently. A 1 MB record may take 50 MB once parsed.
    pub parsed_at_once_max: usize,
    /// The memory budget for all request bodies, counted as bytes arrive. It fits five of the largest, and one client
    /// gets at most half.
    pub bodies_bytes_max: usize,
    /// The idle timeout while reading a body.
    pub body_idle_ms_max: u64,
    /// The time before a body's minimum transfer rate applies.
    pub body_grace_ms: u64,
    /// The minimum average transfer rate of a body, which the slowest mobile connections achieve.
    pub body_bytes_per_second_min: u64,
    /// The total timeout for a JSON body. It allows the largest at about 200 kB/s.
    pub body_ms_max: u64,
    /// The limit on concurrent record and tree reads, each using a thread and a few megabytes. More would starve logins
    /// and locks without reading faster.
    pub reads_max: usize,
    /// How long a read waits for a permit.
    pub read_wait_ms_max: u64,
    /// The memory budget for large unsent responses. One client gets at most half.
    pub answers_bytes_max: usize,
    /// The limit on exports being started. Each may block a thread while it waits for the runtime's export permit.
    pub exports_begun_max: usize,
    /// The blob size limit. The default of 5 MB matches the reference server.
    pub blob_bytes_max: u64,
    /// The limit on concurrent uploads, each using up to 0.5 MB. One account gets at most half.
    pub uploads_max: usize,
    /// The lifetime of an unreferenced blob. The protocol asks for at least an hour.
    pub blob_temporary_seconds: u64,
    /// Firehose socket limits.
    pub stream: StreamOptions,
    /// Rate limits.
    pub rates: Rates,
}

/// Limits and timeouts of firehose sockets.
#[derive(Debug, Clone)]
pub struct StreamOptions {
    /// The limit on connections. An idle one costs a few kilobytes.
    pub subscribers_max: usize,
    /// The limit on connections per IPv4 address or IPv6 /64.
    pub subscribers_per_address_max: usize,
    /// The ping interval. It must stay below the two minutes after which middleboxes drop idle connections.
    pub ping_ms: u64,
    /// How long a subscriber may read nothing. This is twice the minute for which a rate-limited relay pauses.
    pub write_idle_ms_max: u64,
    /// The timeout for the final frames and the closing handshake.
    pub close_ms_max: u64,
}

/// Rate limits.
#[derive(Debug, Clone)]
pub struct Rates {
    /// Whether rate limits are enforced.
    pub enabled: bool,
    /// Requests per IPv4 address or IPv6 /64 in five minutes.
    pub requests_per_5_min: u64,
    /// Write points per account in an hour. A create costs 3, an update 2 and a delete 1.
    pub points_per_hour: u64,
    /// Write points per account in a day.
    pub points_per_day: u64,
    /// Login attempts per address and account in five minutes. An address gets ten times this over all accounts.
    pub sessions_per_5_min: u64,
}

impl Default for Rates {
    fn default() -> Self {
        Self {
            enabled: true,
            requests_per_5_min: 3_000,
            points_per_hour: 5_000,
            points_per_day: 35_000,
            sessions_per_5_min: 30,
        }
    }
}

impl Default for StreamOptions {
    fn default() -> Self {
        Self {
            subscribers_max: 1_024,
            subscribers_per_address_max: 64,
            ping_ms: 30_000,
            write_idle_ms_max: 120_000,
            close_ms_max: 5_000,
        }
    }
}

impl Options {
    /// The defaults, with the public URL derived from the zone (the domain of this server's handles).
    #[must_use]
    pub fn new(zone: &Zone) -> Self {
        Self {
            public_url: zone.endpoint(),
            contact: None,
            json_bytes_max: 13 << 20,
            fields_bytes_max: 16 << 10,
            parsed_at_once_max: 4,
            bodies_bytes_max: 65 << 20,
            body_idle_ms_max: 15_000,
            body_grace_ms: 30_000,
            body_bytes_per_second_min: 4_096,
            body_ms_max: 70_000,
            reads_max: 16,
            read_wait_ms_max: 10_000,
            answers_bytes_max: 64 << 20,
            exports_begun_max: 64,
            blob_bytes_max: 5 << 20,
            uploads_max: 32,
            blob_temporary_seconds: 6 * 3_600,
            stream: StreamOptions::default(),
            rates: Rates::default(),
        }
    }
}
