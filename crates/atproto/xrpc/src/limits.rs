//! Rate limits per address and per account.
//!
//! Each limit uses a fixed window that starts with the first request. Counters are kept only in memory, for a limited
//! number of keys.

use crate::error::{Error, Name, Result};
use crate::holder::Holder;
use crate::options::Rates;
use crate::quota::Party;
use axum::http::{HeaderName, HeaderValue, header};
use highwater_base::Millis;
use highwater_http::limiter::{Limiter, Quota, Refill, TokenBucket};
use highwater_pds::AccountId;
use std::hash::Hash;
use std::net::IpAddr;

const FIVE_MINUTES_MS: u64 = 300_000;
const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 86_400_000;

/// The keys tracked per limit, at about 100 bytes each. The least active are evicted first.
const KEYS_MAX: usize = 65_536;

/// The rate-limit cost of an operation that produces firehose events.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Points {
    /// Creating a record.
    Create = 3,
    /// Updating a record.
    Update = 2,
    /// Deleting a record.
    Delete = 1,
    /// Changing the account's status or identity, or importing its repository. A status change sends up to two events.
    Stand = 4,
}

/// A client's rate-limit state, as reported in response headers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rate {
    limit: u64,
    remaining: u64,
    window_ms: u64,
    /// When the window ends.
    reset: Millis,
}

impl Rate {
    /// The headers.
    pub fn headers(&self) -> [(HeaderName, HeaderValue); 4] {
        let policy = format!("{};w={}", self.limit, self.window_ms / 1_000);
        [
            (HeaderName::from_static("ratelimit-limit"), HeaderValue::from(self.limit)),
            (HeaderName::from_static("ratelimit-remaining"), HeaderValue::from(self.remaining)),
            (HeaderName::from_static("ratelimit-reset"), HeaderValue::from(self.reset.0.div_ceil(1_000))),
            (
                HeaderName::from_static("ratelimit-policy"),
                HeaderValue::try_from(policy).unwrap_or(HeaderValue::from(0)),
            ),
        ]
    }

    fn refuse(&self, now: Millis) -> Error {
        let mut error =
            Error::new(Name::RateLimitExceeded, "rate limit exceeded; retry at the time in RateLimit-Reset");
        for (name, value) in self.headers() {
            error = error.with(name, value);
        }
        error.with(header::RETRY_AFTER, HeaderValue::from(self.reset.since(now).div_ceil(1_000).max(1)))
    }
}

/// One rate limit, tracked per key.
#[derive(Debug)]
struct RateLimit<K> {
    limit: u64,
    window_ms: u64,
    limiter: Limiter<K>,
}

impl<K: Hash + Eq> RateLimit<K> {
    fn new(limit: u64, window_ms: u64) -> Self {
        Self { limit, window_ms, limiter: Limiter::new(KEYS_MAX) }
    }

    fn quota(&self) -> Quota {
        Quota { limit: self.limit, refill: Refill::Window(self.window_ms) }
    }

    fn spend(&self, key: K, cost: u64, now: Millis) -> Result<Rate> {
        let Self { limit, window_ms, .. } = *self;
        let rate = |bucket: TokenBucket| Rate {
            limit,
            remaining: bucket.left as u64,
            window_ms,
            reset: Millis(bucket.ready_ms()),
        };
        self.limiter.take(key, self.quota(), cost, now.0).map(rate).map_err(|bucket| rate(bucket).refuse(now))
    }

    fn refund(&self, key: K, cost: u64, now: Millis) {
        self.limiter.charge(key, self.quota(), -(cost as f64), now.0);
    }
}

/// An hourly and a daily limit on write points.
#[derive(Debug)]
struct WriteLimit<K> {
    hour: RateLimit<K>,
    day: RateLimit<K>,
}

impl<K: Hash + Eq + Clone> WriteLimit<K> {
    fn new(rates: &Rates, factor: u64) -> Self {
        Self {
            hour: RateLimit::new(rates.points_per_hour.saturating_mul(factor), HOUR_MS),
            day: RateLimit::new(rates.points_per_day.saturating_mul(factor), DAY_MS),
        }
    }

    fn spend(&self, key: &K, cost: u64, now: Millis) -> Result<Rate> {
        let hour = self.hour.spend(key.clone(), cost, now)?;
        match self.day.spend(key.clone(), cost, now) {
            Ok(day) => Ok(if day.remaining < hour.remaining { day } else { hour }),
            Err(error) => {
                self.hour.refund(key.clone(), cost, now);
                Err(error)
            }
        }
    }

    fn refund(&self, key: &K, cost: u64, now: Millis) {
        self.hour.refund(key.clone(), cost, now);
        self.day.refund(key.clone(), cost, now);
    }
}

/// All rate limiters.
#[derive(Debug)]
pub struct Limits {
    enabled: bool,
    requests: RateLimit<Party>,
    /// Write points of one holder.
    writes: WriteLimit<(AccountId, Holder)>,
    /// Write points of all of an account's app passwords and OAuth clients.
    delegated_writes: WriteLimit<AccountId>,
    sessions: RateLimit<(IpAddr, Requester, Holder)>,
    /// Logins per address, over all identifiers.
    logins: RateLimit<IpAddr>,
    emails: RateLimit<(AccountId, EmailCause)>,
    resets: RateLimit<AccountId>,
    reserved_keys: RateLimit<IpAddr>,
}

/// Why an email is sent. Each cause has its own allowance.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum EmailCause {
    Owner,
    AppPassword,
    Client,
    Login,
    /// Anyone can request a password reset.
    Reset,
}

/// The target of a login attempt.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Requester {
    /// An account, by whichever identifier.
    Account(AccountId),
    /// An unknown identifier. It is counted too, or the limit would reveal which accounts exist.
    Nobody(String),
    /// The administrator. Only failed attempts count.
    Administrator,
}

impl Requester {
    /// Builds the key from an identifier and the account it resolves to.
    #[must_use]
    pub fn named(identifier: &str, account: Option<AccountId>) -> Self {
        // Truncate to the longest valid name, to limit the key's size.
        let name = || identifier.trim_start_matches('@').chars().take(320).collect::<String>().to_ascii_lowercase();
        account.map_or_else(|| Self::Nobody(name()), Self::Account)
    }
}

/// An address may attempt this many times the per-account login limit in total. More bots than that must reuse their
/// sessions.
const LOGIN_NAMES: u64 = 10;
/// Emails per account, cause and hour, so that the server cannot be used to flood an address.
const EMAILS_PER_HOUR: u64 = 10;
/// Password reset emails per account and window. The window is shorter than a token's life, so an owner whose allowance
/// a stranger has used up already has a valid token.
const RESETS_MAX: u64 = 2;
const RESET_WINDOW_MS: u64 = 2 * FIVE_MINUTES_MS;
/// A tenth of the keys that the server can reserve.
const RESERVED_KEYS_PER_DAY: u64 = 100;
/// An account's apps together get this many write allowances, so that more app passwords cannot flood the relays.
const DELEGATED_ALLOWANCES: u64 = 3;

impl Limits {
    pub(crate) fn new(rates: Rates) -> Self {
        Self {
            enabled: rates.enabled,
            emails: RateLimit::new(EMAILS_PER_HOUR, HOUR_MS),
            requests: RateLimit::new(rates.requests_per_5_min, FIVE_MINUTES_MS),
            resets: RateLimit::new(RESETS_MAX, RESET_WINDOW_MS),
            reserved_keys: RateLimit::new(RESERVED_KEYS_PER_DAY, DAY_MS),
            writes: WriteLimit::new(&rates, 1),
            delegated_writes: WriteLimit::new(&rates, DELEGATED_ALLOWANCES),
            sessions: RateLimit::new(rates.sessions_per_5_min, FIVE_MINUTES_MS),
            logins: RateLimit::new(rates.sessions_per_5_min.saturating_mul(LOGIN_NAMES), FIVE_MINUTES_MS),
        }
    }

    /// Counts one request.
    /// # Errors
    /// `RateLimitExceeded`.
    pub fn request(&self, who: Party, now: Millis) -> Result<Option<Rate>> {
        if !self.enabled {
            return Ok(None);
        }
        self.requests.spend(who, 1, now).map(Some)
    }

    /// Charges an account's owner for writes.
    /// # Errors
    /// `RateLimitExceeded`. Nothing is charged.
    pub fn write(
        &self,
        account: AccountId,
        writes: impl IntoIterator<Item = Points>,
        now: Millis,
    ) -> Result<Option<Rate>> {
        self.write_as(account, Holder::Owner, writes, now)
    }

    pub(crate) fn write_as(
        &self,
        account: AccountId,
        holder: Holder,
        writes: impl IntoIterator<Item = Points>,
        now: Millis,
    ) -> Result<Option<Rate>> {
        if !self.enabled {
            return Ok(None);
        }
        let cost = writes.into_iter().map(|points| points as u64).sum();
        let is_delegated = holder != Holder::Owner;
        let key = (account, holder);
        let rate = self.writes.spend(&key, cost, now)?;
        if is_delegated && let Err(error) = self.delegated_writes.spend(&account, cost, now) {
            self.writes.refund(&key, cost, now);
            return Err(error);
        }
        Ok(Some(rate))
    }

    /// Counts a login attempt.
    /// # Errors
    /// `RateLimitExceeded`.
    pub fn session(&self, address: IpAddr, requester: Requester, now: Millis) -> Result<Option<Rate>> {
        self.session_as(address, requester, Holder::Owner, now)
    }

    pub(crate) fn session_as(
        &self,
        address: IpAddr,
        requester: Requester,
        holder: Holder,
        now: Millis,
    ) -> Result<Option<Rate>> {
        if !self.enabled {
            return Ok(None);
        }
        let key = (network(address), requester, holder);
        let rate = self.sessions.spend(key.clone(), 1, now)?;
        if let Err(error) = self.logins.spend(key.0, 1, now) {
            self.sessions.refund(key, 1, now);
            return Err(error);
        }
        Ok(Some(rate))
    }

    /// Counts a request without a login, such as a sign-up, like a login attempt.
    /// # Errors
    /// As [`Self::session`].
    pub fn anonymous(&self, address: IpAddr, now: Millis) -> Result<Option<Rate>> {
        self.session(address, Requester::Nobody(String::new()), now)
    }
}

impl Limits {
    /// Checks that an address has not used up its failed admin attempts.
    /// # Errors
    /// `RateLimitExceeded`.
    pub fn admin_may(&self, address: IpAddr, now: Millis) -> Result<()> {
        if !self.enabled {
            return Ok(());
        }
        let rate = self.sessions.spend((network(address), Requester::Administrator, Holder::Owner), 0, now)?;
        if rate.remaining == 0 { Err(rate.refuse(now)) } else { Ok(()) }
    }

    /// Counts an email to an account.
    pub(crate) fn email(&self, account: AccountId, cause: EmailCause, now: Millis) -> Result<()> {
        match cause {
            _ if !self.enabled => Ok(()),
            EmailCause::Reset => self.resets.spend(account, 1, now).map(drop),
            _ => self.emails.spend((account, cause), 1, now).map(drop),
        }
    }

    /// Takes back the charge for a login code that could not be sent. The limit on logins still counts the attempt.
    pub(crate) fn refund_login_email(&self, account: AccountId, now: Millis) {
        if self.enabled {
            self.emails.refund((account, EmailCause::Login), 1, now);
        }
    }

    /// Counts a request to reserve a signing key.
    pub(crate) fn reserved_key(&self, address: IpAddr, now: Millis) -> Result<()> {
        if self.enabled { self.reserved_keys.spend(network(address), 1, now).map(drop) } else { Ok(()) }
    }

    /// Counts a wrong admin password.
    pub fn admin_failed(&self, address: IpAddr, now: Millis) {
        // The limit is enforced on the next attempt.
        let _rate = self.sessions.spend((network(address), Requester::Administrator, Holder::Owner), 1, now);
    }
}

pub(crate) use highwater_http::permits::address_bucket as network;

// Hidden aliases keep released names working.
#[doc(hidden)]
pub use self::Requester as Whom;

#[cfg(test)]
mod tests {
    use super::*;

    fn limits() -> Limits {
        let rates = Rates { requests_per_5_min: 3, points_per_hour: 10, points_per_day: 14, ..Rates::default() };
        Limits::new(rates)
    }

    #[test]
    fn address_is_limited_until_its_window_ends() {
        let (limits, address) = (limits(), IpAddr::from([192, 0, 2, 1]));
        let remaining_at =
            |at| limits.request(Party::Address(address), Millis(at)).map(|rate| rate.expect("enabled").remaining).ok();
        assert_eq!(
            [remaining_at(1_000), remaining_at(2_000), remaining_at(3_000), remaining_at(4_000)],
            [Some(2), Some(1), Some(0), None]
        );
        assert_eq!(remaining_at(1_000 + FIVE_MINUTES_MS - 1), None);
        assert_eq!(remaining_at(1_000 + FIVE_MINUTES_MS), Some(2));
        assert!(limits.request(Party::Address(IpAddr::from([192, 0, 2, 2])), Millis(4_000)).is_ok(), "another address");
        assert_eq!(remaining_at(0), Some(2), "a clock that was set back");
    }

    #[test]
    fn only_accepted_writes_cost_points() {
        let (limits, account) = (limits(), AccountId(1));
        let write = |points: &[Points], at| limits.write(account, points.iter().copied(), Millis(at));
        assert_eq!(write(&[Points::Create, Points::Create, Points::Update], 0).expect("8").expect("on").remaining, 2);
        let refused = write(&[Points::Create], 1_000).expect_err("11 of 10");
        assert_eq!(refused.name(), Name::RateLimitExceeded);
        assert!(write(&[Points::Delete, Points::Delete], 2_000).is_ok());
        assert!(write(&[Points::Create], HOUR_MS).is_ok(), "13 of the 14 daily points should be allowed");
        assert!(write(&[Points::Update], HOUR_MS).is_err(), "an update should exceed the daily limit");
        assert!(write(&[Points::Delete], HOUR_MS).is_ok(), "rejected writes should not use the last point");
        assert!(write(&[Points::Create], DAY_MS).is_ok(), "another day");
    }

    #[test]
    fn ipv6_addresses_are_grouped_by_64_bit_prefix() {
        let address = |text: &str| network(text.parse().expect("an address"));
        assert_eq!(address("2001:db8::1"), address("2001:db8::ffff:1"));
        assert_ne!(address("2001:db8::1"), address("2001:db8:0:1::1"));
        assert_eq!(address("::ffff:192.0.2.1"), address("192.0.2.1"));
    }
}
