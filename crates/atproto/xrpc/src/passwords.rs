//! Password hashing.
//!
//! Account passwords may be weak, so they are hashed with Argon2id. That is expensive for the server too, so hashes run
//! on blocking threads with limited concurrency and a limited queue that clients share fairly.
//!
//! App passwords have 80 random bits and cannot be guessed, so a fast keyed digest suffices and frequent logins are
//! cheap.
//!
//! Source: RFC 9106; OWASP Password Storage Cheat Sheet (19 MiB, two passes, one lane); PHC string format.

pub(crate) mod inherited;
mod phc;
#[cfg(test)]
mod tests;

pub use phc::{Cost, Hash, Memory};

use crate::error::{Error, Name, Result};
use crate::quota::{Party, Pool};
use highwater_base::Lock as _;
use highwater_pds::Micros;
use highwater_pds::credentials::AppPassword;
use hmac::{Hmac, KeyInit as _, Mac as _};
use sha2::Sha256;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use subtle::ConstantTimeEq as _;
use tokio::sync::Semaphore;

/// The password length limit, checked before hashing.
pub const PASSWORD_BYTES_MAX: usize = 512;
/// The minimum length of a new account password.
pub const PASSWORD_BYTES_MIN: usize = 8;

/// Concurrent hashes. Each takes 19 MiB and one core, and a small server has two.
const CONCURRENT_MAX: usize = 2;
/// The queue limit. At 30 ms per hash and two at once, the last login waits about a second.
const WAITING_MAX: usize = 64;

/// Hashes and verifies passwords.
#[derive(Clone)]
pub struct Passwords {
    cost: Cost,
    running: Arc<Semaphore>,
    admitted: Pool,
    /// Reusable Argon2 buffers, one per concurrent hash.
    memory: Arc<Mutex<Vec<Memory>>>,
    computed: Arc<AtomicU64>,
}

impl fmt::Debug for Passwords {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Passwords").field("cost", &self.cost).finish_non_exhaustive()
    }
}

impl Passwords {
    /// Uses `cost` for new hashes.
    #[must_use]
    pub fn new(cost: Cost) -> Self {
        let admitted = Pool::new(CONCURRENT_MAX + WAITING_MAX, "logins");
        Self {
            cost,
            running: Arc::new(Semaphore::new(CONCURRENT_MAX)),
            admitted,
            memory: Arc::default(),
            computed: Arc::default(),
        }
    }

    /// The number of hashes computed.
    #[must_use]
    pub fn computed(&self) -> u64 {
        self.computed.load(Ordering::Relaxed)
    }

    /// Waits for a permit, then runs `work` on a blocking thread.
    async fn run<T: Send + 'static>(
        &self,
        who: Party,
        work: impl FnOnce(&mut Memory) -> T + Send + 'static,
    ) -> Result<T> {
        let failed = || Error::new(Name::InternalServerError, "cannot verify the password");
        let admitted = self.admitted.take(who, 1)?;
        let running = Arc::clone(&self.running).acquire_owned().await.map_err(|_| failed())?;
        self.computed.fetch_add(1, Ordering::Relaxed);
        let kept = Arc::clone(&self.memory);
        // The thread holds the permits, so a client that disconnects does not release them before the memory is free.
        let work = crate::simulation::spawn_blocking(move || {
            let _held = (admitted, running);
            let free = || kept.locked();
            let mut memory = free().pop().unwrap_or_default();
            let done = work(&mut memory);
            free().push(memory);
            done
        });
        work.await.map_err(|_| failed())
    }

    /// Hashes a new password for storage.
    /// # Errors
    /// `InvalidRequest` if it is too short or too long; `RateLimitExceeded`, `NotEnoughResources`.
    pub async fn hash(&self, who: Party, password: &str, salt: [u8; 16]) -> Result<String> {
        if !(PASSWORD_BYTES_MIN..=PASSWORD_BYTES_MAX).contains(&password.len()) {
            let message = format!("the password must be {PASSWORD_BYTES_MIN} to {PASSWORD_BYTES_MAX} bytes long");
            return Err(Error::invalid(message));
        }
        self.hash_existing(who, password, salt).await
    }

    /// Hashes the password of an account that moves here. Its old server may have allowed a shorter one.
    pub(crate) async fn hash_existing(&self, who: Party, password: &str, salt: [u8; 16]) -> Result<String> {
        if !(1..=PASSWORD_BYTES_MAX).contains(&password.len()) {
            return Err(Error::invalid(format!("the password must be 1 to {PASSWORD_BYTES_MAX} bytes long")));
        }
        let (password, cost) = (password.to_owned(), self.cost);
        self.run(who, move |memory| Hash::of(password.as_bytes(), salt, cost, memory).to_string()).await
    }

    /// Finds an app password among those that came with a takeover. This costs one slow hash, if there are any.
    pub(crate) async fn find_inherited<'a>(
        &self,
        who: Party,
        did: &str,
        password: &str,
        kept: &'a BTreeMap<String, AppPassword>,
    ) -> Result<Option<(&'a String, &'a AppPassword)>> {
        let salt = inherited::short_digest(did);
        if kept.values().all(|one| one.salt != salt) {
            return Ok(None);
        }
        let password = password.to_owned();
        let digest =
            self.run(who, move |_| inherited::derive(&password, &data_encoding::HEXLOWER.encode(&salt))).await?;
        Ok(kept.iter().find(|(_, one)| one.salt == salt && bool::from(one.digest.ct_eq(&digest))))
    }

    /// Checks a password against a stored hash. A missing or invalid hash gives `false` after the same work, so that
    /// timing does not reveal which accounts exist.
    /// # Errors
    /// `RateLimitExceeded`, `NotEnoughResources`.
    pub async fn verify(&self, who: Party, password: &str, kept: Option<&str>) -> Result<bool> {
        let scrypt_hash = kept.and_then(|text| text.strip_prefix(inherited::PREFIX)).map(str::to_owned);
        let kept = kept.and_then(Hash::parse);
        if password.len() > PASSWORD_BYTES_MAX {
            return Ok(false);
        }
        let (password, cost) = (password.to_owned(), self.cost);
        self.run(who, move |memory| {
            if let Some(stored) = scrypt_hash {
                return inherited::matches(&password, &stored);
            }
            let has_hash = kept.is_some();
            let hash = kept.unwrap_or_else(|| Hash::dummy(cost));
            hash.matches(password.as_bytes(), memory) && has_hash
        })
        .await
    }
}

/// The app password alphabet: lowercase base32.
const ALPHABET: &[u8; 32] = b"abcdefghijklmnopqrstuvwxyz234567";

/// A new app password from 80 random bits: `xxxx-xxxx-xxxx-xxxx`.
#[must_use]
pub fn app_password(draw: [u64; 2]) -> String {
    let mut bits = u128::from(draw[0]) << 64 | u128::from(draw[1]);
    let mut text = String::with_capacity(19);
    for digit in 0..16 {
        if digit > 0 && digit % 4 == 0 {
            text.push('-');
        }
        text.push(char::from(ALPHABET[(bits & 31) as usize]));
        bits >>= 5;
    }
    text
}

/// Whether `text` has the form of an app password.
#[must_use]
pub fn is_app_password(text: &str) -> bool {
    let is_allowed = |(at, byte): (usize, u8)| if at % 5 == 4 { byte == b'-' } else { ALPHABET.contains(&byte) };
    text.len() == 19 && text.bytes().enumerate().all(is_allowed)
}

fn app_digest(password: &str, salt: &[u8; 16]) -> [u8; 32] {
    let mut mac = Hmac::<Sha256>::new_from_slice(salt).expect("HMAC takes keys of any length");
    mac.update(b"highwater app password\0");
    mac.update(password.as_bytes());
    mac.finalize().into_bytes().into()
}

/// Builds the stored form of a new app password.
#[must_use]
pub fn keep_app_password(password: &str, salt: [u8; 16], privileged: bool, created: Micros) -> AppPassword {
    AppPassword { salt, digest: app_digest(password, &salt), privileged, created }
}

/// Checks an app password against its stored digest.
#[must_use]
pub fn verify_app_password(password: &str, kept: &AppPassword) -> bool {
    app_digest(password, &kept.salt).ct_eq(&kept.digest).into()
}

// Hidden aliases keep released names working.
#[doc(hidden)]
pub use self::verify_app_password as fits_app_password;
