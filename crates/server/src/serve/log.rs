//! Configures the destination and format of the server's log.

use crate::config::Settings;
use crate::stderr;
use anyhow::{Context as _, Result, bail};
use std::io::IsTerminal as _;
use tracing_subscriber::EnvFilter;

/// Sends the log to standard error.
///
/// # Errors
/// If the settings name no filter or no format.
pub fn start(settings: &Settings) -> Result<()> {
    let filter = filter(settings)?;
    stderr::stop_blocking().context("cannot start the log's thread")?;
    let lines = tracing_subscriber::fmt().with_env_filter(filter).with_writer(|| stderr::Log);
    if settings.log_is_json()? {
        lines.json().flatten_event(true).with_current_span(false).with_span_list(false).init();
    } else {
        lines.with_ansi(std::io::stderr().is_terminal()).init();
    }
    Ok(())
}

/// What is logged.
///
/// # Errors
/// If the setting names no filter.
pub fn filter(settings: &Settings) -> Result<EnvFilter> {
    let text = settings.log();
    // The library takes any other word for a module's name, and logs nothing but that module.
    if let Some(word) = text.split(',').map(str::trim).find(|part| !part.contains(['=', '[']) && !is_level(part)) {
        bail!(
            "log = {text:?}: unknown level {word:?}; use one of {}, or MODULE=LEVEL as in info,highwater_http=debug",
            LEVELS.join(", ")
        );
    }
    // Filters of earlier releases know these modules by that name.
    EnvFilter::try_new(text.replace("highwater::serve", "highwater_server::serve"))
        .with_context(|| format!("log = {text:?}"))
}

/// How much is logged, from nothing to everything.
const LEVELS: [&str; 6] = ["off", "error", "warn", "info", "debug", "trace"];

fn is_level(word: &str) -> bool {
    LEVELS.iter().any(|level| level.eq_ignore_ascii_case(word))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An unknown level must not silence the server.
    #[test]
    fn a_lone_word_that_is_no_level_is_refused() {
        let filtered = |text: &str| {
            let flags = [("log".to_owned(), text.to_owned())].into();
            filter(&Settings::resolve(&flags, |_| None, None).unwrap())
        };
        for right in ["info", "WARN", "off", "info,highwater_http=debug"] {
            assert!(filtered(right).is_ok(), "{right}");
        }
        assert_eq!(filtered("highwater::serve=debug").unwrap().to_string(), "highwater_server::serve=debug");
        for wrong in ["verbose", "highwater_http", "info,verbose", "", "infos", "info,"] {
            let error = filtered(wrong).unwrap_err().to_string();
            assert!(error.contains("unknown level") && error.contains("trace"), "{wrong}: {error}");
        }
    }
}
