//! Resolves the source and the destination of `highwater stream fork`.

use crate::exit::{self, Status};
use anyhow::Result;

const ROOT: &str = "/v1/stream/";

/// The source's URL path and the fork's URL.
pub fn locate(source: &str, fork: &str) -> Result<(String, String)> {
    let Some((server, path)) = source.split_once(ROOT) else {
        return Err(exit::with(Status::Wrong, format!("{source} is not a stream URL; it must contain {ROOT}")));
    };
    let name = match fork.split_once(ROOT) {
        Some((other, name)) if other.is_empty() || server.ends_with(other) => name,
        None if !fork.contains("://") => fork.trim_start_matches('/'),
        _ => {
            return Err(exit::with(
                Status::Wrong,
                format!("a fork must be on its source's server, below {server}{ROOT}"),
            ));
        }
    };
    Ok((format!("{ROOT}{path}"), format!("{server}{ROOT}{name}")))
}
