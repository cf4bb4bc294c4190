//! Subscriptions to streams.

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Subscription {
    pub id: String,
    pub subscription_id: String,
    /// `webhook` or `pull-wake`.
    pub r#type: String,
    pub pattern: Option<String>,
    pub webhook: Option<Webhook>,
    pub wake_stream: Option<String>,
    pub lease_ttl_ms: u64,
    pub description: Option<String>,
    pub created_at: String,
    /// `active` or `failed`.
    pub status: String,
    pub last_error: Option<String>,
    pub generation: u64,
    pub stream_count: usize,
    /// Absent in a list.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub streams: Option<Vec<Link>>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct SubscriptionList {
    pub subscriptions: Vec<Subscription>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Webhook {
    pub url: String,
    pub signing: Signing,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Signing {
    pub alg: String,
    pub kid: Option<String>,
    pub jwks_url: String,
}

/// A subscription's position in one stream.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Link {
    pub path: String,
    /// `explicit` or `glob`.
    pub link_type: String,
    pub acked_offset: String,
    pub tail_offset: String,
    pub has_pending: bool,
}

/// The keys that sign webhooks, newest first.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct SigningKeys {
    pub keys: Vec<Jwk>,
}

/// A public key, as in RFC 8037.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Jwk {
    pub kty: String,
    pub crv: String,
    pub alg: String,
    pub r#use: String,
    pub kid: String,
    pub x: String,
}

/// The subscriptions' part of the status.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Summary {
    pub count: usize,
    pub problems: Vec<Fault>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Fault {
    pub id: String,
    pub state: String,
    pub account: Option<String>,
    pub reason: String,
}
