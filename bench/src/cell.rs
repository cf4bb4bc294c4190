//! Runs one benchmark, called a *cell*, and formats its results.
//!
//! The machine's limits are measured (calibrated) before and after it. If they drift too far, the results are noise.

use crate::calibrate::Calibration;
use anyhow::{Context as _, Result};
use serde::Serialize;
use std::fmt::Write as _;
use std::path::Path;
use std::time::Duration;

/// The calibration drift above which a cell's results are marked as noise.
const DRIFT_MAX: f64 = 0.2;

/// A cell's body. It gets an empty directory, the calibration and the duration of each phase.
type Measure = Box<dyn Fn(&Path, &Calibration, Duration) -> Result<Vec<Row>>>;

/// One benchmark.
pub struct Cell {
    /// Its name on the command line and in the results.
    pub name: String,
    /// The durability of each counted write.
    pub durability: &'static str,
    /// The function that runs it.
    pub run: Measure,
}

/// One result.
#[derive(Debug, Clone, Serialize)]
pub struct Row {
    /// The quantity measured.
    pub what: String,
    /// Its value; NaN, or `null` in JSON, if it was not run.
    pub value: f64,
    /// Its unit; empty for a ratio.
    pub unit: &'static str,
    /// The target, as text.
    pub target: &'static str,
    /// Whether the target is met. Absent if there is none.
    pub met: Option<bool>,
}

impl Row {
    /// A result without a target.
    pub fn measured(what: impl Into<String>, value: f64, unit: &'static str) -> Self {
        Self { what: what.into(), value, unit, target: "", met: None }
    }

    /// Another server's rate and our ratio to it, or why it was not run.
    pub fn against(peer: &str, ours: f64, theirs: Result<f64>, least: f64, target: &'static str) -> Vec<Self> {
        match theirs {
            Ok(rate) => {
                vec![Self::measured(peer, rate, "/s"), Self::at_least("highwater / that", ours / rate, least, target)]
            }
            Err(error) => vec![Self { target, ..Self::measured(format!("{peer}: {error}"), f64::NAN, "") }],
        }
    }

    /// A ratio that should be at most `most`.
    pub fn at_most(what: impl Into<String>, value: f64, most: f64, target: &'static str) -> Self {
        Self { what: what.into(), value, unit: "", target, met: Some(value <= most) }
    }

    /// A ratio that should be at least `least`.
    pub fn at_least(what: impl Into<String>, value: f64, least: f64, target: &'static str) -> Self {
        Self { what: what.into(), value, unit: "", target, met: Some(value >= least) }
    }
}

/// A cell's results with its calibration.
#[derive(Debug, Serialize)]
pub struct Outcome {
    /// The cell's name.
    pub name: String,
    /// Its durability.
    pub durability: &'static str,
    /// The calibration before the run.
    pub before: Calibration,
    /// The largest relative change of a limit during the run.
    pub drift: f64,
    /// The results.
    pub rows: Vec<Row>,
}

impl Cell {
    /// Calibrates, measures, and calibrates again.
    pub fn measure(&self, directory: &Path, duration: Duration, calibration: Duration) -> Result<Outcome> {
        let before = Calibration::measure(directory, calibration)?;
        let rows = (self.run)(directory, &before, duration).with_context(|| format!("the cell {}", self.name))?;
        let after = Calibration::measure(directory, calibration)?;
        Ok(Outcome { name: self.name.clone(), durability: self.durability, drift: before.drift(&after), before, rows })
    }
}

impl Outcome {
    /// The cell as Markdown.
    pub fn markdown(&self) -> String {
        let mut text = String::new();
        self.write(&mut text).expect("a string takes everything");
        text
    }

    fn write(&self, text: &mut String) -> std::fmt::Result {
        let limits = &self.before;
        writeln!(text, "### {}\n\nDurability: {}.", self.name, self.durability)?;
        writeln!(
            text,
            "Limits: F {:.0}/{:.0} µs (p50/p99), R1 {:.0} µs, H {:.0}/s; drift {:.0} %{}.\n",
            limits.sync_us.p50,
            limits.sync_us.p99,
            limits.round_trip_us.p50,
            limits.no_op_per_second,
            self.drift * 100.0,
            if self.drift > DRIFT_MAX { " — noise, do not quote" } else { "" }
        )?;
        writeln!(text, "| what | value | target | |\n| --- | --- | --- | --- |")?;
        for row in &self.rows {
            let met = row.met.map_or("", |met| if met { "met" } else { "missed" });
            let value = if row.value.is_nan() { "not run".to_owned() } else { format!("{:.3}", row.value) };
            writeln!(text, "| {} | {value} {} | {} | {met} |", row.what, row.unit, row.target)?;
        }
        Ok(())
    }
}
