//! How far back a captured database can be restored. The mirror has the setting, and each claim records it.

use super::context::Context;
use super::options::Retention;
use crate::local::settings;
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
        let Some(wanted) = setup.retention else { return Ok(()) };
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
