//! Settings and clients for external services (AppView, PLC directory, DNS and SMTP), with the lexicons and the blob
//! quota.

use crate::dns::Dns;
use crate::mail::Mailer;
use highwater_http::outbound::{Limits, Outbound};
use highwater_repo::key::SigningKey;
use highwater_repo::lexicon::Catalog;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// The default destination of `app.bsky.*` requests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AppView {
    /// Its origin, without a trailing slash.
    pub url: String,
    /// The audience of its service tokens.
    pub did: String,
}

/// What [`crate::Context::with_services`] takes. The default contacts no other host.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Services {
    /// The AppView, which may have a private address.
    pub appview: Option<AppView>,
    /// The origin of the PLC directory, which may have a private address.
    pub plc_url: Option<String>,
    /// Replaces the directory at `plc_url` in the simulator.
    pub simulated_directory: Option<Arc<dyn crate::simulation::Directory>>,
    /// For TXT records of handles.
    pub dns: Dns,
    /// The HTTP client for hosts that users name.
    pub outbound: Outbound,
    /// The HTTP client for the AppView and the PLC directory, which the operator names. It may reach private addresses.
    pub(crate) configured: Outbound,
    /// Limits of a proxied request. The size limit also applies to the request body.
    pub proxy: Limits,
    /// Schemas of records.
    pub lexicons: Arc<Catalog>,
    /// Total size of one account's blobs.
    pub blob_quota_bytes: u64,
    /// The server's `did:plc` rotation key, then retired ones. Without any, nothing is published to the directory.
    pub rotation_keys: Vec<SigningKey>,
    /// The operator's offline rotation key, as a `did:key`.
    pub recovery_key: Option<String>,
    /// Sends tokens by email.
    pub mailer: Option<Mailer>,
    /// The `<did>#<service>` that receives reports which name no service.
    pub report_service: Option<String>,
    /// The DID of the moderation service whose tokens may call the moderation methods.
    pub moderation_service: Option<String>,
    /// The PLC directory's last request to slow down.
    pub(crate) plc_retry_at: Arc<Mutex<Option<Instant>>>,
    /// Whether a sign-up needs an invite code.
    pub invite_required: bool,
    /// The `links` of `describeServer`.
    pub links: BTreeMap<&'static str, String>,
}

impl Default for Services {
    fn default() -> Self {
        Self {
            appview: None,
            plc_url: None,
            simulated_directory: None,
            dns: Dns::default(),
            outbound: Outbound::with_resolver(Vec::new(), Arc::new(Dns::default())),
            configured: Outbound::unrestricted(),
            proxy: Limits { timeout: Duration::from_secs(30), response_bytes_max: 16 << 20 },
            lexicons: crate::lexicons::built_in(),
            blob_quota_bytes: u64::MAX,
            rotation_keys: Vec::new(),
            recovery_key: None,
            mailer: None,
            report_service: None,
            moderation_service: None,
            plc_retry_at: Arc::default(),
            invite_required: true,
            links: BTreeMap::new(),
        }
    }
}
