//! How far back a captured database can be restored. The mirror has the setting, and each claim records it.

use super::context::Context;
use super::options::Retention;
use crate::local::settings::{self, RETENTION_MS_DEFAULT};
use std::io;

impl Retention {
    /// The window of the mirror, if it has the setting.
    pub(super) fn load(context: &Context) -> Option<Self> {
        let has_setting = context.mirror.settings().exists();
        has_setting.then(|| Self(settings::retention_ms(&*context.disk, &context.mirror.database)))
    }

    /// Gives the mirror the window of the setup.
    pub(super) fn apply(context: &Context, has_history: bool) -> io::Result<()> {
        let Some(setup) = &context.setup else { return Ok(()) };
        // The files follow their databases, so a new one with the default window would delete their history.
        let is_default = !has_history && Self::load(context).is_none_or(|own| own.0 == Some(RETENTION_MS_DEFAULT));
        let is_longer = |window: &Self| window.0.is_none_or(|ms| ms > RETENTION_MS_DEFAULT);
        let of_files = if is_default { context.file_guard().and_then(|files| files.retention()) } else { None };
        let Some(wanted) = setup.retention.or(of_files.filter(is_longer)) else { return Ok(()) };
        if has_history && let Some(report) = setup.on_retention_change {
            report(Self(settings::retention_ms(&*context.disk, &context.mirror.database)), wanted);
        }
        wanted.store(context)
    }

    pub(super) fn store(self, context: &Context) -> io::Result<()> {
        if Self::load(context) == Some(self) {
            return Ok(());
        }
        settings::set_retention_ms(&*context.disk, &context.mirror.database, self.0)
    }
}
