//! HTTP limits and timeouts.

use highwater_base::limits;

/// Limits and timeouts of one listener.
#[derive(Debug, Clone)]
pub struct HttpOptions {
    /// The request body limit.
    pub request_bytes_max: u64,
    /// The memory budget for unsent read responses over all connections. It fits 32 of the largest.
    pub answer_bytes_held_max: u64,
    /// How long a read waits for that budget before it is rejected.
    pub answer_room_wait_ms_max: u64,
    /// The limit on SSE clients. An idle one costs about a kilobyte and a connection. Metric:
    /// `highwater_event_readers`.
    pub event_readers_max: usize,
    /// The connection limit. Further connections are closed immediately. An idle one takes about 10 KiB.
    pub connections_max: usize,
    /// The connection limit per IPv4 address or IPv6 /64. Trusted proxies and loopback are exempt.
    pub connections_per_address_max: usize,
    /// The separate connection limit of listeners that do not serve streams.
    pub connections_admin_max: usize,
    /// Whether every request is logged.
    pub requests_logged: bool,
    /// The duration above which a request is logged as slow. Long polls and SSE are excluded.
    pub slow_request_ms: u64,
    /// The TLS handshake timeout.
    pub handshake_ms_max: u64,
    /// The interval at which certificate files are checked for changes.
    pub tls_watch_ms: u64,
    /// The timeout for a request's head, on a new connection and between requests.
    pub head_ms_max: u64,
    /// The idle timeout while reading a body. It exceeds the ten seconds after which Highwater's client gives up.
    pub body_idle_ms_max: u64,
    /// The minimum average transfer rate of a body, after its first 30 seconds.
    pub body_bytes_per_second_min: u64,
    /// How long a client may read nothing of a response. It also limits the total delay that a client may accumulate
    /// below the minimum rate.
    pub write_idle_ms_max: u64,
    /// How long an upgraded socket's client may read nothing. The indigo relay pauses for a minute at its per-host
    /// limits.
    pub socket_idle_ms_max: u64,
    /// The minimum rate at which a client must read a response.
    pub answer_bytes_per_second_min: u64,
    /// The timeout for draining a rejected request's body.
    pub drain_ms_max: u64,
    /// The idle timeout while draining.
    pub drain_idle_ms_max: u64,
    /// The limit on concurrent requests per HTTP/2 connection.
    pub http2_requests_max: u32,
    /// How long requests in flight may take at shutdown before they are aborted.
    pub shutdown_ms_max: u64,
}

impl Default for HttpOptions {
    fn default() -> Self {
        Self {
            request_bytes_max: limits::REQUEST_BYTES_MAX,
            answer_bytes_held_max: 32 * limits::READ_BYTES_MAX,
            answer_room_wait_ms_max: 5_000,
            event_readers_max: 16_384,
            connections_max: 16_384,
            connections_per_address_max: 1_024,
            connections_admin_max: 64,
            requests_logged: false,
            slow_request_ms: 1_000,
            handshake_ms_max: 10_000,
            tls_watch_ms: 10_000,
            head_ms_max: 30_000,
            body_idle_ms_max: 15_000,
            body_bytes_per_second_min: 4_096,
            write_idle_ms_max: 30_000,
            socket_idle_ms_max: 120_000,
            answer_bytes_per_second_min: 8_192,
            drain_ms_max: 30_000,
            drain_idle_ms_max: 5_000,
            http2_requests_max: 64,
            shutdown_ms_max: 10_000,
        }
    }
}
