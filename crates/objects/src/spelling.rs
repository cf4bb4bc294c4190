//! Litestream reads settings from a replica's URL. This says which URL and variables mean the same here.

use percent_encoding::percent_decode_str;

const REGION: &str = "REGION";
/// The endpoints that can follow the name of a bucket.
const ENDPOINTS: [&str; 6] = [
    "REGION.digitaloceanspaces.com",
    "REGION.linodeobjects.com",
    "s3.REGION.amazonaws.com",
    "s3.REGION.backblazeb2.com",
    "s3.REGION.scw.cloud",
    "s3.filebase.com",
];
/// An Azure account has at most this many lowercase letters and digits. Anything else may be a key.
const ACCOUNT_BYTES_MAX: usize = 24;

/// For another scheme, or for a host in place of the bucket's name.
pub(crate) fn host_advice(scheme: &str, host: &str, path: &str) -> Option<String> {
    match (scheme, host.split_once('@')) {
        ("abs", Some((account, container))) if is_account(account) => {
            Some(format!("use az://{container}/{path} with AZURE_STORAGE_ACCOUNT={account}"))
        }
        ("abs", None) => Some(format!("use az://{host}/{path} with AZURE_STORAGE_ACCOUNT")),
        ("gcs", None) => Some(format!("use gs://{host}/{path}")),
        ("s3", None) => split_host(host).map(|(bucket, settings)| format!("use s3://{bucket}/{path} with {settings}")),
        _ => None,
    }
}

fn is_account(text: &str) -> bool {
    text.len() <= ACCOUNT_BYTES_MAX && text.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit())
}

/// The bucket's name, and the settings for the rest.
fn split_host(host: &str) -> Option<(&str, String)> {
    if let Some((bucket, port)) = host.split_once(".localhost:") {
        return Some((bucket, endpoint_setting(&format!("localhost:{}", port.parse::<u16>().ok()?))));
    }
    ENDPOINTS.iter().find_map(|pattern| {
        let mut bucket = host;
        let mut region = String::new();
        for expected in pattern.rsplit('.') {
            let (rest, label) = bucket.rsplit_once('.')?;
            bucket = rest;
            if expected == REGION {
                region = format!(" AWS_REGION={label}");
            } else if expected != label {
                return None;
            }
        }
        Some((bucket, endpoint_setting(&host[bucket.len() + 1..]) + &region))
    })
}

fn endpoint_setting(endpoint: &str) -> String {
    let is_local = matches!(endpoint.split(':').next(), Some("localhost" | "127.0.0.1"));
    let (scheme, host) = endpoint.split_once("://").unwrap_or((if is_local { "http" } else { "https" }, endpoint));
    let permission = if scheme == "http" { " AWS_ALLOW_HTTP=true" } else { "" };
    format!("AWS_ENDPOINT_URL={scheme}://{host}{permission}")
}

/// For settings in the query. Unknown ones are left out, because they may be secrets.
pub(crate) fn query_advice(url: &str) -> Option<String> {
    let (location, query) = url.strip_prefix("s3://")?.split_once('?')?;
    let mut settings = Vec::new();
    for (name, value) in query.split('&').filter_map(|pair| pair.split_once('=')) {
        match (name, &*percent_decode_str(value).decode_utf8_lossy()) {
            ("endpoint", endpoint) if !endpoint.contains('@') => settings.push(endpoint_setting(endpoint)),
            ("region", region) => settings.push(format!("AWS_REGION={region}")),
            ("skipVerify" | "skip-verify", "true") => settings.push("AWS_ALLOW_INVALID_CERTIFICATES=true".to_owned()),
            _ => {}
        }
    }
    (!settings.is_empty()).then(|| format!("use s3://{location} with {}", settings.join(" ")))
}
