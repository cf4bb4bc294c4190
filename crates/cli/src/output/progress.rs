//! Progress in bytes. It is a bar on a terminal, and a line every few seconds elsewhere. Quick work prints nothing.

use highwater_bucket::Traffic;
use indicatif::{HumanBytes, HumanDuration, MultiProgress, ProgressBar, ProgressStyle};
use std::io::IsTerminal as _;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

/// How often a line is written where there is no terminal.
const LINE_INTERVAL: Duration = Duration::from_secs(5);
/// Over a shorter time, a rate would be that of buffers.
const RATE_TIME_MIN: Duration = Duration::from_secs(2);
/// Fewer bytes are only the small requests beside uploads that lie in buffers.
const LINK_BYTES_MIN: u64 = 128 << 10;

/// Databases and files upload at the same time, each on a line of its own.
static BARS: LazyLock<MultiProgress> = LazyLock::new(MultiProgress::new);

pub struct Progress {
    bar: ProgressBar,
    what: &'static str,
    /// Counts the bytes that have crossed the link, if the work is an upload.
    link: Option<fn() -> Traffic>,
    /// Rates count from the first report, because what was done by then took an unknown time.
    first: Option<Sample>,
    /// The link's rate counts from here, once the connections' buffers have filled.
    steady: Option<Sample>,
    printed_at: Instant,
}

#[derive(Clone, Copy)]
struct Sample {
    at: Instant,
    done: u64,
    sent: Option<Traffic>,
}

impl Progress {
    /// Progress of `what`, as in "restoring".
    pub fn new(what: &'static str) -> Self {
        let bar = if std::io::stderr().is_terminal() { BARS.add(ProgressBar::new(0)) } else { ProgressBar::hidden() };
        if let Ok(style) = ProgressStyle::with_template("{prefix} {bytes}/{total_bytes} [{bar:20}]{wide_msg}") {
            bar.set_style(style);
        }
        bar.set_prefix(what);
        Self { bar, what, link: None, first: None, steady: None, printed_at: Instant::now() }
    }

    /// Shows the rate of the link to a bucket, which compression makes lower than that of the work.
    pub fn of_upload(what: &'static str) -> Self {
        let mut progress = Self::new(what);
        progress.link = Some(Traffic::now);
        progress
    }

    /// Reports that `done` of `total` bytes are complete.
    pub fn set(&mut self, done: u64, total: u64) {
        let now = Sample { at: Instant::now(), done, sent: self.link.map(|count| count()) };
        self.first.take_if(|first| first.done > done);
        let first = *self.first.get_or_insert(now);
        if now.at - first.at >= RATE_TIME_MIN && now.sent.is_some_and(|sent| sent.taken > 0) {
            self.steady.get_or_insert(now);
        }
        if !self.bar.is_hidden() {
            self.bar.set_length(total.max(done));
            self.bar.set_position(done);
            self.bar.set_message(describe_pace(first, self.steady, now, total));
        } else if self.printed_at.elapsed() >= LINE_INTERVAL {
            eprintln!(
                "{}: {} of {}{}",
                self.what,
                HumanBytes(done),
                HumanBytes(total),
                describe_pace(first, self.steady, now, total)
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
fn describe_pace(first: Sample, steady: Option<Sample>, now: Sample, total: u64) -> String {
    let rate = |bytes: u64, since: Sample| {
        let time = now.at - since.at;
        (time >= RATE_TIME_MIN && bytes > 0).then(|| (bytes as f64 / time.as_secs_f64()) as u64)
    };
    let done = now.done - first.done;
    let link_rate = |since: Sample, count: fn(Traffic) -> u64| {
        let bytes = count(now.sent?) - count(since.sent?);
        if bytes < LINK_BYTES_MIN { None } else { rate(bytes, since) }
    };
    // Large buffers hide progress from the first count, and unfinished requests from the second.
    let of_link = steady.and_then(|steady| link_rate(steady, |it| it.taken)).max(link_rate(first, |it| it.arrived));
    let rate = match (of_link.map(HumanBytes), rate(done, first).map(HumanBytes)) {
        (Some(rate), _) => format!("{rate}/s on the link"),
        (None, Some(rate)) if now.sent.is_some() => format!("{rate}/s before compression"),
        (None, Some(rate)) => format!("{rate}/s"),
        (None, None) => return String::new(),
    };
    if done == 0 {
        return format!(" confirmed, {rate}");
    }
    let left_s = (now.at - first.at).as_secs_f64() * total.saturating_sub(now.done) as f64 / done as f64;
    format!(", {rate}, about {} left", HumanDuration(Duration::from_secs((left_s.ceil() as u32).into())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_counts_neither_earlier_work_nor_compression_nor_buffers() {
        let first = Sample { at: Instant::now(), done: 300 << 20, sent: Some(Traffic { taken: 0, arrived: 0 }) };
        // Buffers take 16 MiB at once, and the link 4 MiB a second.
        let after = |seconds, done: u64| Sample {
            at: first.at + Duration::from_secs(seconds),
            done: done << 20,
            sent: Some(Traffic { taken: (16 + 4 * seconds) << 20, arrived: 0 }),
        };
        let pace = |now| describe_pace(first, Some(after(2, 300)), now, 600 << 20);
        assert_eq!(describe_pace(first, None, after(1, 400), 600 << 20), "");
        assert_eq!(pace(after(5, 300)), " confirmed, 4.00 MiB/s on the link");
        assert_eq!(pace(after(10, 400)), ", 4.00 MiB/s on the link, about 20 seconds left");
        let drained = Sample { sent: Some(Traffic { taken: 25 << 20, arrived: 24 << 20 }), ..after(6, 300) };
        assert_eq!(pace(drained), " confirmed, 4.00 MiB/s on the link");
    }
}
