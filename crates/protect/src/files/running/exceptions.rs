//! States each default exception to the gate's promise when it first applies.

use super::host::OsHost;
use crate::files::cut::Cutter;
use indicatif::HumanBytes;

#[derive(Default)]
pub(super) struct Exceptions {
    has_named_large_file: bool,
    has_named_log: bool,
}

impl Exceptions {
    pub fn explain_large_file(&mut self, cutter: &Cutter<OsHost>) {
        if !self.has_named_large_file
            && let Some(limit) = cutter.host.config.wait_bytes
            && let Some((name, _)) = cutter.pending.uploads().find(|(_, bytes)| *bytes > limit)
        {
            self.has_named_large_file = true;
            let limit = HumanBytes(limit);
            note!(
                "{name} uploads in the background: no response or commit waits for a file above {limit} (--files-wait)"
            );
        }
    }

    pub fn explain_log(&mut self, cutter: &mut Cutter<OsHost>) {
        if !self.has_named_log
            && cutter.host.config.has_default_logs()
            && let Some(name) = cutter.first_changed_log()
        {
            self.has_named_log = true;
            note!(
                "{name} uploads in the background: no response or commit waits for text appended to *.log (--files-log)"
            );
        }
    }
}
