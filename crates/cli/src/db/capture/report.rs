//! Prints what capture reports.

use crate::output::Progress;
use highwater_base::Lock as _;
use highwater_sqlite::capture::{Event, Options};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

const UPLOADS: [&str; 4] = ["uploading", "uploading files", "sending", "sending files"];

/// For commands that work on a captured file without capturing it.
pub fn options() -> Options {
    Options { report: printer(false), ..Options::default() }
}

pub(super) fn printer(is_quiet: bool) -> Arc<dyn Fn(Event) + Send + Sync> {
    let shown = Mutex::new(BTreeMap::new());
    Arc::new(move |event| match event {
        Event::Notice(file, text) => eprintln!("highwater: {}: {text}", file.display()),
        Event::Paused(text) => eprintln!("highwater: {text}"),
        Event::Progress(step, done, total) if done >= total => drop(shown.locked().remove(step)),
        Event::Progress(step, done, total) if !is_quiet => {
            let begin = if UPLOADS.contains(&step) { Progress::of_upload } else { Progress::new };
            shown.locked().entry(step).or_insert_with(|| begin(step)).set(done, total);
        }
        _ => {}
    })
}
