//! What a provider's refusal says about the settings. Source: "Error responses" in the S3 API reference.

use super::environment::is_name;

/// A response that is no success.
#[derive(Debug)]
pub(super) struct Refusal {
    pub status: u16,
    pub code: String,
    pub region: Option<String>,
}

impl Refusal {
    pub fn is_of_credentials(&self) -> bool {
        matches!(
            (self.status, &*self.code),
            (401 | 403, _) | (_, "ExpiredToken" | "InvalidToken" | "TokenRefreshRequired")
        )
    }

    pub fn is_of_size(&self) -> bool {
        matches!((self.status, &*self.code), (413, _) | (_, "EntityTooLarge"))
    }

    /// The bucket's region, if the request was for another.
    pub fn other_region(&self) -> Option<&str> {
        match (self.status, &*self.code) {
            (301 | 307, _) | (400, "" | "AuthorizationHeaderMalformed" | "IllegalLocationConstraintException") => {
                self.region.as_deref().filter(|region| !region.is_empty() && is_name(region))
            }
            _ => None,
        }
    }

    /// The setting to change. `None` if the refusal may end by itself. `endpoint` is the variable that names one.
    pub fn advice(&self, endpoint: &str) -> Option<String> {
        if let Some(region) = self.other_region() {
            return Some(format!("the bucket is in another region; set AWS_REGION={region}, and check {endpoint}"));
        }
        Some(match (self.status, &*self.code) {
            (_, "InvalidBucketName" | "InvalidResourceName") => "check the bucket's name in the URL".to_owned(),
            (_, "AuthorizationHeaderMalformed" | "InvalidRegion" | "InvalidRegionName") => {
                "check AWS_REGION".to_owned()
            }
            (_, "RequestTimeTooSkewed") => "set this machine's clock".to_owned(),
            (_, "InvalidToken") => "check AWS_SESSION_TOKEN".to_owned(),
            // Alibaba Cloud and Tencent Cloud.
            (_, "SecondLevelDomainForbidden" | "PathStyleDomainForbidden") => {
                "set AWS_VIRTUAL_HOSTED_STYLE_REQUEST=true".to_owned()
            }
            (_, "BadDigest" | "Md5Mismatch" | "IncompleteBody" | "RequestTimeout" | "NoSuchKey" | "BlobNotFound")
            | (408 | 409 | 412 | 416 | 429 | 500.., _) => return None,
            _ if self.is_of_size() => {
                "a proxy limits the size of requests; raise its limit (client_max_body_size in nginx)".to_owned()
            }
            _ if self.is_of_credentials() => "check the credentials and their permissions".to_owned(),
            _ => format!("check {endpoint} and the bucket's name"),
        })
    }
}
