//! Reads the status of a captured database from outside its capture process.

use super::advice::describe_stop;
use super::context::{Context, Options, Result};
use super::health::Condition;
use super::mirror::state::State;
use super::run::open_gate;
use crate::local::engine::StopCode;
use crate::local::engine::status_page::{CaptureStatus, Status};
use crate::remote::snapshot::is_marked_damaged;
use highwater_client::code::Code;
use serde_json::{Value, json};
use std::path::Path;

/// The `capture` field of the status.
/// # Errors
/// The state cannot be read.
pub fn status(file: &Path) -> Result<Value> {
    Ok(json!(CaptureStatus::of(file)?))
}

impl CaptureStatus {
    /// The state of the capture of `file`, which need not have a mirror yet.
    /// # Errors
    /// The state cannot be read.
    pub fn of(file: &Path) -> Result<Self> {
        let context = Context::new(file, Options::default());
        let mut state = State::load(&context)?;
        let running = context.is_running();
        if state.condition.is_none() && !running && !state.is_source_unchanged(&context) {
            let text = "capture is not running, and the file may have newer commits; `highwater db push` sends them";
            state.condition = Some(Condition::coded(Code::NotCaptured, text).message);
        }
        // The mirror is then a download of the database before it, and has nothing to send.
        if running && !state.replaces.is_empty() {
            let text = "the file that has replaced its database is not replicated yet";
            state.condition.get_or_insert(Condition::coded(Code::FirstUpload, text).message);
        }
        if is_marked_damaged(&*context.disk, &context.mirror) {
            state.condition.get_or_insert(Condition::of_found_damage().message);
        }
        Ok(Self {
            running,
            condition: state.condition,
            mirror: context.mirror.database.display().to_string(),
            gate_open_since_ms: if running { open_gate::read_mark(&context) } else { None },
        })
    }
}

impl Status {
    /// Turns the status of a mirror into the status of `file`, which the mirror follows.
    /// # Errors
    /// Capture's state cannot be read.
    pub fn add_capture(&mut self, file: &Path) -> Result<()> {
        self.path = file.display().to_string();
        if let Some(what) = self.ownership.reason.and_then(StopCode::of).and_then(describe_stop) {
            self.ownership.text = Some(format!("{what}; the next start of capture continues, or names the choices"));
        }
        self.capture = Some(CaptureStatus::of(file)?);
        Ok(())
    }
}
