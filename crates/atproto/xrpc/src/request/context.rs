//! The state shared by all method handlers.

use crate::auth::Authenticator;
use crate::dpop::{self, Seen};
use crate::findings::Findings;
use crate::firehose::holds::{Holds, SubscriptionHold};
use crate::firehose::{Permits, SubscriberAddresses};
use crate::identity::Cache;
use crate::limits::Limits;
use crate::options::Options;
use crate::quota::Pool;
use crate::resubmissions::Resubmissions;
use crate::services::Services;
use highwater_base::{Clock, Lock as _, Random};
use highwater_host::Host;
use highwater_pds::names::Zone;
use highwater_pds::relay::subscriptions::Sent;
use lru::LruCache;
use std::num::NonZeroUsize;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use tokio::sync::{Semaphore, watch};

/// The limits on concurrent proxied requests and anonymous lookups. Each holds a socket, and one client gets at most
/// half.
const UPSTREAM_MAX: usize = 256;
const LOOKUPS_MAX: usize = 128;
/// The limit on concurrent imports. The largest takes about 200 MB of memory.
const IMPORTS_MAX: usize = 4;
/// The limit on responses being compressed, at about 400 kB each. Further ones are sent uncompressed.
const ENCODERS_MAX: usize = 64;
/// The limit on cached OAuth clients, whose metadata and keys take up to 64 KiB each.
const CLIENTS_MAX: NonZeroUsize = NonZeroUsize::new(256).expect("not zero");
const DAY_MS: u64 = 86_400_000;

/// Dependencies that tests replace.
pub struct Dependencies {
    /// The clock.
    pub clock: Arc<dyn Clock>,
    /// A cryptographically secure random source.
    pub random: Box<dyn Random>,
    /// The request authenticator.
    pub gatekeeper: Arc<dyn Authenticator>,
}

/// The state shared by all method handlers.
pub struct Context {
    /// The PDS runtime.
    pub host: Host,
    /// Limits and timeouts.
    pub options: Options,
    /// Rate limiters.
    pub limits: Limits,
    /// The clock.
    pub clock: Arc<dyn Clock>,
    /// The request authenticator.
    pub gatekeeper: Arc<dyn Authenticator>,
    /// Connection permits for firehose subscribers.
    pub(crate) permits: Permits,
    /// The addresses of firehose subscribers.
    pub(crate) subscriber_addresses: SubscriberAddresses,
    pub(crate) joins_without_cursor: AtomicU64,
    pub(crate) replayed_after: AtomicU64,
    pub(crate) holds: Holds,
    pub(crate) future_cursor: AtomicU64,
    /// The memory budget for request bodies, in KiB.
    pub(crate) bodies: Pool,
    /// Permits to parse large bodies.
    pub(crate) parsing: Arc<Semaphore>,
    /// Permits for storage reads.
    pub(crate) reads: Arc<Semaphore>,
    /// The memory budget for unsent responses, in KiB.
    pub(crate) responses: Pool,
    /// Permits to start an export.
    pub(crate) exports: Pool,
    /// Permits for uploads.
    pub(crate) uploads: Pool,
    pub(crate) services: Services,
    pub(crate) identities: Cache,
    /// The metadata of OAuth clients as JSON, with the monotonic time at which it expires.
    pub(crate) clients: Mutex<LruCache<String, (u64, String)>>,
    pub(crate) upstream: Pool,
    pub(crate) lookups: Pool,
    pub(crate) imports: Pool,
    pub(crate) encoders: Pool,
    /// Held while a single-use value, such as an invite code, is checked and consumed.
    pub(super) single_use_lock: Arc<tokio::sync::Mutex<()>>,
    /// Locks that accounts share by ID. One is held while an account's DID document changes.
    pub(super) document_locks: [tokio::sync::Mutex<()>; 32],
    pub(crate) proofs: dpop::Verifier,
    /// The IDs of recent client assertions. They are also in the PDS state, for the next leader.
    pub(crate) assertions: Seen,
    /// The PKCE challenges of recent requests. Those of granted requests are also in the PDS state.
    pub(crate) challenges: Seen,
    pub(crate) findings: Findings,
    pub(crate) resubmissions: Resubmissions,
    random: Mutex<Box<dyn Random>>,
    closing: watch::Sender<bool>,
}

impl Context {
    /// Creates the shared state for a PDS.
    #[must_use]
    pub fn new(host: Host, options: Options, dependencies: Dependencies) -> Self {
        Self {
            imports: Pool::new(IMPORTS_MAX, "imports"),
            encoders: Pool::new(ENCODERS_MAX, "compressed responses"),
            single_use_lock: Arc::default(),
            document_locks: Default::default(),
            proofs: dpop::Verifier::new([host.random_u64(), host.random_u64()]),
            assertions: Seen::new(2 * dpop::SKEW_SECONDS * 1_000),
            challenges: Seen::new(DAY_MS),
            findings: Findings::default(),
            resubmissions: Resubmissions::default(),
            host,
            permits: Permits::new(options.stream.subscribers_max, options.stream.subscribers_per_address_max),
            subscriber_addresses: SubscriberAddresses::default(),
            joins_without_cursor: AtomicU64::new(0),
            replayed_after: AtomicU64::new(u64::MAX),
            holds: Holds::default(),
            future_cursor: AtomicU64::new(0),
            limits: Limits::new(options.rates.clone()),
            uploads: Pool::new(options.uploads_max, "uploads"),
            bodies: Pool::new(options.bodies_bytes_max >> 10, "bodies"),
            parsing: Arc::new(Semaphore::new(options.parsed_at_once_max)),
            reads: Arc::new(Semaphore::new(options.reads_max)),
            responses: Pool::new(options.answers_bytes_max >> 10, "large responses"),
            exports: Pool::new(options.exports_begun_max, "exports"),
            services: Services::default(),
            identities: Cache::new(),
            clients: Mutex::new(LruCache::new(CLIENTS_MAX)),
            upstream: Pool::new(UPSTREAM_MAX, "proxied requests"),
            lookups: Pool::new(LOOKUPS_MAX, "lookups"),
            options,
            clock: dependencies.clock,
            gatekeeper: dependencies.gatekeeper,
            random: Mutex::new(dependencies.random),
            closing: watch::Sender::new(false),
        }
    }

    /// Replaces the default [`Services`].
    #[must_use]
    pub fn with_services(self, services: Services) -> Self {
        Self { services, ..self }
    }

    /// Returns 64 cryptographically secure random bits.
    pub fn draw(&self) -> u64 {
        self.random.locked().next_u64()
    }

    /// Disconnects all firehose subscribers and waits until they are gone. Each socket has its own close timeout.
    pub async fn close(&self) {
        self.closing.send_replace(true);
        self.permits.wait_empty().await;
    }

    /// Waits until [`Self::close`] is called.
    pub async fn closing(&self) {
        // The sender lives as long as `self`, so this wait cannot fail.
        let mut closing = self.closing.subscribe();
        let _changed = closing.wait_for(|closing| *closing).await;
    }

    /// How many firehose subscriptions have begun without a cursor, as that of a new relay does.
    #[must_use]
    pub fn joins_without_cursor(&self) -> u64 {
        self.joins_without_cursor.load(Ordering::Acquire)
    }

    /// What the firehose can have sent so far.
    #[must_use]
    pub fn sent(&self) -> Sent {
        Sent { replayed_after: self.replayed_after.load(Ordering::Acquire), joins: self.joins_without_cursor() }
    }

    /// Gives a hold on each subscription that resumes above `cursor`, until the receiver is dropped.
    #[must_use]
    pub fn hold_subscriptions_above(&self, cursor: u64) -> std::sync::mpsc::Receiver<SubscriptionHold> {
        self.holds.above(cursor)
    }

    /// The last cursor that got `FutureCursor`, or 0.
    #[must_use]
    pub fn future_cursor(&self) -> u64 {
        self.future_cursor.load(Ordering::Acquire)
    }

    /// The number of firehose subscribers.
    #[must_use]
    pub fn subscribers(&self) -> usize {
        self.permits.taken()
    }
}

/// The server's own DID, derived from its zone.
#[must_use]
pub(crate) fn server_did(zone: &Zone) -> String {
    format!("did:web:{}", zone.to_string().replace(':', "%3A"))
}

// Hidden aliases keep released names working.
#[doc(hidden)]
pub use self::Dependencies as Seams;
