//! Reads the server's responses as the types that it wrote them from.

use crate::output;
use anyhow::{Context as _, Result};
use serde::Deserialize;
use serde_json::Value;

pub fn parse<'a, T: Deserialize<'a>>(response: &'a Value) -> Result<T> {
    T::deserialize(response).context("cannot read the server's response; check that both run the same version")
}

/// Prints a response with `show`. `--json` prints it as it came, with the fields that a newer server adds.
pub fn print<'a, T: Deserialize<'a>>(
    response: &'a Value,
    json: bool,
    show: impl FnOnce(T) -> Result<()>,
) -> Result<()> {
    if json { output::json(response) } else { show(parse(response)?) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use highwater_api::admin::ClockAccepted;
    use serde_json::json;

    #[test]
    fn missing_field_is_an_error_and_a_new_one_is_not() {
        let error = parse::<ClockAccepted>(&json!({ "step": 5 })).unwrap_err();
        assert!(format!("{error:#}").contains("step_ms"), "{error:#}");
        assert_eq!(parse::<ClockAccepted>(&json!({ "step_ms": 5, "new": 1 })).unwrap().step_ms, 5);
    }
}
