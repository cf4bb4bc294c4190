//! Verifies AWS Signature Version 4 in the `Authorization` header.

use super::error::{ErrorCode, SqsError};
use axum::http::request::Parts;
use axum::http::{HeaderMap, header};
use data_encoding::HEXLOWER;
use highwater_base::{Millis, rfc3339};
use hmac::{Hmac, KeyInit, Mac};
use jiff::civil::DateTime;
use sha2::{Digest, Sha256};

const ALGORITHM: &str = "AWS4-HMAC-SHA256";
const SKEW_MS_MAX: u64 = 15 * 60_000;

/// The headers that must be signed. Without `x-amz-target`, a captured `ListQueueTags` could be replayed as
/// `PurgeQueue`. A Query request has its action in the body, and no such header.
const REQUIRED_HEADERS: [&str; 2] = ["host", "x-amz-target"];

/// A request's parsed signature. Nothing in it is trusted before [`Signature::verify`].
#[derive(Debug)]
pub(super) struct Signature {
    pub access_key_id: String,
    pub region: String,
    /// `DATE/REGION/sqs/aws4_request`.
    scope: String,
    timestamp: String,
    signed_at: Millis,
    signed_headers: String,
    mac: Vec<u8>,
}

fn incomplete(message: impl Into<String>) -> SqsError {
    SqsError::new(ErrorCode::IncompleteSignature, message)
}

fn is_region(text: &str) -> bool {
    text.len() <= 64 && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
}

fn mac(key: &[u8], message: &[u8]) -> Hmac<Sha256> {
    let mut mac = Hmac::<Sha256>::new_from_slice(key).expect("HMAC takes a key of any length");
    mac.update(message);
    mac
}

impl Signature {
    pub fn parse(headers: &HeaderMap) -> Result<Self, SqsError> {
        let authorization = headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok());
        let Some(parameters) = authorization.and_then(|value| value.strip_prefix(ALGORITHM)) else {
            let message = "the request is not signed. Create a credential with `highwater key sqs`";
            return Err(SqsError::new(ErrorCode::MissingAuthenticationToken, message));
        };
        let parameter = |name: &str| {
            let found = parameters.split(',').find_map(|pair| pair.trim().strip_prefix(name)?.strip_prefix('='));
            found.ok_or_else(|| incomplete(format!("the Authorization header has no {name}")))
        };

        let timestamp = headers.get("x-amz-date").and_then(|value| value.to_str().ok()).unwrap_or_default();
        let time = DateTime::strptime("%Y%m%dT%H%M%SZ", timestamp)
            .map_err(|_| incomplete("X-Amz-Date must have the form 20260131T235959Z"))?;
        let signed_at = Millis(u64::try_from(time.duration_since(rfc3339::utc(0)).as_millis()).unwrap_or(0));

        let (access_key_id, scope) = parameter("Credential")?.split_once('/').unwrap_or_default();
        let region = match Vec::from_iter(scope.splitn(5, '/'))[..] {
            [date, region, "sqs", "aws4_request"] if timestamp.get(..8) == Some(date) && is_region(region) => region,
            _ => return Err(incomplete("Credential must be ID/DATE/REGION/sqs/aws4_request, with X-Amz-Date's date")),
        };

        let signed_headers = parameter("SignedHeaders")?;
        // Strict order also rules out repeats, which would multiply the bytes to hash.
        if !signed_headers.split(';').is_sorted_by(|first, second| first < second) {
            return Err(incomplete("SignedHeaders must be sorted and distinct"));
        }
        for required in REQUIRED_HEADERS {
            let is_required = required == "host" || headers.contains_key(required);
            if is_required && !signed_headers.split(';').any(|name| name == required) {
                return Err(incomplete(format!("SignedHeaders must include {required}")));
            }
        }
        let mac = HEXLOWER
            .decode(parameter("Signature")?.as_bytes())
            .map_err(|_| incomplete("Signature must be lowercase hexadecimal"))?;
        Ok(Self {
            access_key_id: access_key_id.to_owned(),
            region: region.to_owned(),
            scope: scope.to_owned(),
            timestamp: timestamp.to_owned(),
            signed_at,
            signed_headers: signed_headers.to_owned(),
            mac,
        })
    }

    /// Checks the signature, in constant time, and then its age.
    pub fn verify(&self, secret: &str, head: &Parts, body: &[u8], now: Millis) -> Result<(), SqsError> {
        let request_hash = HEXLOWER.encode(&Sha256::digest(self.canonical_request(head, body)));
        let string_to_sign = format!("{ALGORITHM}\n{}\n{}\n{request_hash}", self.timestamp, self.scope);
        let mut key = format!("AWS4{secret}").into_bytes();
        for part in self.scope.split('/') {
            key = mac(&key, part.as_bytes()).finalize().into_bytes().to_vec();
        }
        if mac(&key, string_to_sign.as_bytes()).verify_slice(&self.mac).is_err() {
            let message = "the signature does not match. Check the secret access key, and that any proxy passes \
                the Host header on with its port";
            return Err(SqsError::new(ErrorCode::SignatureDoesNotMatch, message));
        }
        if now.0.abs_diff(self.signed_at.0) > SKEW_MS_MAX {
            let message = "X-Amz-Date is more than 15 minutes from the server's time. Check both clocks";
            return Err(SqsError::new(ErrorCode::RequestExpired, message));
        }
        Ok(())
    }

    /// SQS paths have no character that needs encoding, so the path is taken as it is.
    fn canonical_request(&self, head: &Parts, body: &[u8]) -> String {
        let mut query = Vec::from_iter(head.uri.query().unwrap_or_default().split('&'));
        query.sort_unstable_by_key(|pair| pair.split_once('='));
        let mut request = format!("{}\n{}\n{}\n", head.method, head.uri.path(), query.join("&"));
        for name in self.signed_headers.split(';') {
            request.push_str(name);
            request.push(':');
            request.push_str(&canonical_value(head, name));
            request.push('\n');
        }
        request.push('\n');
        request.push_str(&self.signed_headers);
        request.push('\n');
        request.push_str(&HEXLOWER.encode(&Sha256::digest(body)));
        request
    }
}

fn canonical_value(head: &Parts, name: &str) -> String {
    let mut values = Vec::new();
    for value in head.headers.get_all(name) {
        let text = String::from_utf8_lossy(value.as_bytes());
        values.push(Vec::from_iter(text.split_ascii_whitespace()).join(" "));
    }
    match head.uri.authority() {
        // HTTP/2 has no Host header.
        Some(authority) if name == "host" && values.is_empty() => authority.to_string(),
        _ => values.join(","),
    }
}
