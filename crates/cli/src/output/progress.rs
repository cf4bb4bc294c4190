//! Progress in bytes. It is a bar on a terminal, and a line every few seconds elsewhere. Quick work prints nothing.

use indicatif::{HumanBytes, HumanDuration, MultiProgress, ProgressBar, ProgressStyle};
use std::io::IsTerminal as _;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

/// How often a line is written where there is no terminal.
const LINE_INTERVAL: Duration = Duration::from_secs(5);
/// Over a shorter time, a rate would be that of buffers.
const RATE_TIME_MIN: Duration = Duration::from_secs(2);

/// Databases and files upload at the same time, each on a line of its own.
static BARS: LazyLock<MultiProgress> = LazyLock::new(MultiProgress::new);

pub struct Progress {
    bar: ProgressBar,
    what: &'static str,
    /// Counts the bytes that have crossed the link, if the work is an upload.
    link: Option<fn() -> u64>,
    /// Rates count from the first report, because what was done by then took an unknown time.
    first: Option<Sample>,
    printed_at: Instant,
}

#[derive(Clone, Copy)]
struct Sample {
    at: Instant,
    done: u64,
    sent: Option<u64>,
}

impl Progress {
    /// Progress of `what`, as in "restoring".
    pub fn new(what: &'static str) -> Self {
        let bar = if std::io::stderr().is_terminal() { BARS.add(ProgressBar::new(0)) } else { ProgressBar::hidden() };
        if let Ok(style) = ProgressStyle::with_template("{prefix} {bytes}/{total_bytes} [{bar:20}]{wide_msg}") {
            bar.set_style(style);
        }
        bar.set_prefix(what);
        Self { bar, what, link: None, first: None, printed_at: Instant::now() }
    }

    /// Shows the rate of the link to a bucket, which compression makes lower than that of the work.
    pub fn of_upload(what: &'static str) -> Self {
        let mut progress = Self::new(what);
        progress.link = Some(highwater_bucket::uploaded_bytes);
        progress
    }

    /// Reports that `done` of `total` bytes are complete.
    pub fn set(&mut self, done: u64, total: u64) {
        let now = Sample { at: Instant::now(), done, sent: self.link.map(|count| count()) };
        self.first.take_if(|first| first.done > done);
        let first = *self.first.get_or_insert(now);
        if !self.bar.is_hidden() {
            self.bar.set_length(total.max(done));
            self.bar.set_position(done);
            self.bar.set_message(describe_pace(first, now, total));
        } else if self.printed_at.elapsed() >= LINE_INTERVAL {
            eprintln!(
                "{}: {} of {}{}",
                self.what,
                HumanBytes(done),
                HumanBytes(total),
                describe_pace(first, now, total)
            );
            self.printed_at = now.at;
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.bar.finish_and_clear();
    }
}

/// The average rate and the time left. Uploads end in bursts, so a recent rate would swing widely.
fn describe_pace(first: Sample, now: Sample, total: u64) -> String {
    let (time, done) = (now.at - first.at, now.done - first.done);
    if time >= RATE_TIME_MIN && done == 0 && now.sent.is_some() {
        return ", not counting the parts that are on their way".to_owned();
    }
    if time < RATE_TIME_MIN || done == 0 {
        return String::new();
    }
    let rate = |bytes: u64| HumanBytes((bytes as f64 / time.as_secs_f64()) as u64);
    let rate = match now.sent.zip(first.sent).map(|(now, first)| now - first) {
        None => format!("{}/s", rate(done)),
        // Only the uploads that a bucket has confirmed are counted.
        Some(0) => format!("{}/s before compression", rate(done)),
        Some(sent) => format!("at least {}/s on the link", rate(sent)),
    };
    let left_s = time.as_secs_f64() * total.saturating_sub(now.done) as f64 / done as f64;
    format!(", {rate}, about {} left", HumanDuration(Duration::from_secs((left_s.ceil() as u32).into())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_counts_neither_earlier_work_nor_compression() {
        let first = Sample { at: Instant::now(), done: 300 << 20, sent: Some(0) };
        let after =
            |seconds| Sample { at: first.at + Duration::from_secs(seconds), done: 400 << 20, sent: Some(40 << 20) };
        assert_eq!(describe_pace(first, after(1), 600 << 20), "");
        assert_eq!(
            describe_pace(first, after(10), 600 << 20),
            ", at least 4.00 MiB/s on the link, about 20 seconds left"
        );
    }
}
