//! Prints what capture reports.

use crate::output::Progress;
use highwater_base::Lock as _;
use highwater_sqlite::capture::{Event, Options};
use std::sync::{Arc, Mutex};

/// For commands that work on a captured file without capturing it.
pub fn options() -> Options {
    Options { report: printer(), ..Options::default() }
}

pub(super) fn printer() -> Arc<dyn Fn(Event) + Send + Sync> {
    let shown = Mutex::new(None::<(&str, Progress)>);
    Arc::new(move |event| match event {
        Event::Notice(file, text) => eprintln!("highwater: {}: {text}", file.display()),
        Event::Paused(text) => eprintln!("highwater: {text}"),
        Event::Progress(step, done, total) => {
            let mut shown = shown.locked();
            shown.take_if(|(earlier, _)| *earlier != step || done >= total);
            if done < total {
                shown.get_or_insert_with(|| (step, Progress::new(step))).1.set(done, total);
            }
        }
        _ => {}
    })
}
