//! Sizes, counts and name syntax.

/// Bytes of the bodies and attributes of one message, and of one batch.
pub const MESSAGE_BYTES_MAX: usize = 1 << 20;
/// Messages of one send, receive, settle or page.
pub const BATCH_MAX: usize = 100;
/// A response takes no further message once it has this many bytes.
pub const RESPONSE_BYTES: u64 = 4 << 20;
/// Attributes of one message.
pub const ATTRIBUTES_MAX: usize = 16;
/// Characters of a dedup key, a group, a receive ID or an attribute name.
pub const LABEL_CHARS_MAX: usize = 128;
/// Characters of the reason of a nack or a dead letter.
pub const REASON_CHARS_MAX: usize = 256;
/// Bytes of the name of a queue or a spool.
pub const NAME_BYTES_MAX: usize = 80;
/// The highest priority.
pub const PRIORITY_MAX: u8 = 9;
/// The longest lease: 12 hours.
pub const LEASE_SECONDS_MAX: u64 = 43_200;
/// The longest retention, delay and time to live: 14 days.
pub const RETENTION_SECONDS_MAX: u64 = 1_209_600;
/// The longest dedup window: one day.
pub const DEDUP_SECONDS_MAX: u64 = 86_400;
/// The longest wait of a receive.
pub const WAIT_SECONDS_MAX: u64 = 20;
/// The highest `maxAttempts`.
pub const ATTEMPTS_MAX: u64 = 1_000_000;
/// Leased messages of one queue.
pub const LEASES_MAX: usize = 120_000;
/// Dedup keys of one queue. Each takes about 120 bytes of memory.
pub const DEDUP_KEYS_MAX: usize = 2_000_000;

/// Outbox sources whose watermarks (highest stored sequences) are part of one queue's own state, which each checkpoint
/// rewrites. The others are retired.
pub const SOURCES_MAX: usize = 10_000;
/// Retired sources that one queue remembers: 500 a day for five years. Each takes about 90 bytes of memory.
pub const RETIRED_SOURCES_MAX: usize = 1_000_000;
/// Schedules of one queue.
pub const SCHEDULES_MAX: usize = 32;
/// Bytes of the body and attributes of a schedule's message.
pub const SCHEDULE_BYTES_MAX: usize = 16 << 10;
/// Tags of one queue.
pub const TAGS_MAX: usize = 50;
/// Characters of a tag's value. `LABEL_CHARS_MAX` limits its name.
pub const TAG_CHARS_MAX: usize = 256;

/// Whether this can name a queue or a spool: letters, digits, `_`, `-` and `.`, but not a dot first.
#[must_use]
pub fn is_name(name: &str) -> bool {
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_-.".contains(&byte);
    (1..=NAME_BYTES_MAX).contains(&name.len()) && !name.starts_with('.') && name.bytes().all(allowed)
}

/// Whether an API key's prefixes cover a name. An empty list covers every name.
///
/// The prefix `app` covers `app`, `app-jobs`, `app_jobs` and `app.jobs`, but not `apple`.
#[must_use]
pub fn prefixes_cover(prefixes: &[String], name: &str) -> bool {
    const SEPARATORS: [char; 3] = ['-', '_', '.'];
    let covers = |prefix: &String| match name.strip_prefix(prefix) {
        Some(rest) => rest.is_empty() || rest.starts_with(SEPARATORS) || prefix.ends_with(SEPARATORS),
        None => false,
    };
    prefixes.is_empty() || prefixes.iter().any(covers)
}
