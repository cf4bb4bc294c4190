//! Parses error bodies: `{"error":{"code":"CODE","message":"text"}}`.

use serde::Deserialize;

/// The size limit of an error body. A longer one is treated as having no code.
///
/// A real error takes a few hundred bytes, and a proxy's HTML page is not worth more memory.
pub const ERROR_BODY_BYTES_MAX: usize = 16 << 10;

/// The length limit of an error code.
const CODE_BYTES_MAX: usize = 64;

/// A parsed error body.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ErrorBody {
    /// The machine-readable code.
    pub code: String,
    /// The human-readable message, which may be empty.
    pub message: String,
}

#[derive(Deserialize)]
struct Envelope {
    error: Inner,
}

#[derive(Deserialize)]
struct Inner {
    code: String,
    #[serde(default)]
    message: Option<String>,
}

impl ErrorBody {
    /// Parses a body, or returns `None` if it has another shape. Unknown fields and codes are accepted.
    #[must_use]
    pub fn parse(body: &[u8]) -> Option<Self> {
        if body.len() > ERROR_BODY_BYTES_MAX {
            return None;
        }
        let Envelope { error } = serde_json::from_slice(body).ok()?;
        let visible = error.code.bytes().all(|byte| byte.is_ascii_graphic());
        (visible && (1..=CODE_BYTES_MAX).contains(&error.code.len()))
            .then(|| Self { code: error.code, message: error.message.unwrap_or_default() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn code(body: &str) -> Option<String> {
        ErrorBody::parse(body.as_bytes()).map(|body| body.code)
    }

    #[test]
    fn only_well_formed_bodies_have_a_code() {
        assert_eq!(code(r#"{"error":{"code":"NO_LEADER"}}"#).as_deref(), Some("NO_LEADER"));
        assert_eq!(code(r#"{"v":1,"error":{"code":"NEW_ONE","message":"m","more":[]}}"#).as_deref(), Some("NEW_ONE"));
        for other in
            ["", "{}", "null", r#"{"error":"NO_LEADER"}"#, r#"{"error":{"code":""}}"#, r#"{"error":{"code":"A B"}}"#]
        {
            assert_eq!(code(other), None, "{other}");
        }
        assert_eq!(ErrorBody::parse(&vec![b' '; ERROR_BODY_BYTES_MAX + 1]), None);
    }
}
