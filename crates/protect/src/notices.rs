//! What a run tells its operator, besides errors.

use crate::captures::Captures;
use crate::config::Config;
use highwater_sqlite::capture::Retention;
use highwater_sqlite::settings::RETENTION_MS_DEFAULT;
use std::sync::Arc;
use std::time::Duration;

pub(crate) fn announce_start(config: &Config, captures: &Arc<Captures>) {
    let windows = Vec::from_iter(captures.list().iter().filter_map(|database| database.capture.retention()));
    let shortest = windows.iter().copied().min_by_key(|window| window.0.unwrap_or(u64::MAX));
    let shortest = shortest.or(config.retention).unwrap_or(Retention(Some(RETENTION_MS_DEFAULT)));
    let time = match shortest.0 {
        Some(ms) => format!("for {}", humantime::format_duration(Duration::from_millis(ms))),
        None => "forever".to_owned(),
    };
    let others = if windows.iter().all(|window| *window == shortest) { "" } else { ", and longer for some databases" };
    let advice = if config.retention.is_some() { "" } else { "; --retention changes that" };
    log!("history is kept {time}{others}{advice}");
}
