//! Argon2id (version 19) hashes in the PHC string format. Cost parameters are checked before use.

use argon2::{Algorithm, Argon2, Block, Params, Version};
use phc::{Output, PasswordHash, Salt};
use std::fmt;
use subtle::ConstantTimeEq as _;

const SALT_BYTES: usize = 16;
const HASH_BYTES: usize = 32;

/// The memory limit of a stored hash, so that a corrupt or forged one cannot exhaust memory.
const MEMORY_KIB_MAX: u32 = 64 << 10;
const PASSES_MAX: u32 = 16;
const LANES_MAX: u32 = 4;

/// Argon2 cost parameters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Cost {
    /// Memory, in KiB.
    pub memory_kib: u32,
    /// Passes over it.
    pub passes: u32,
    /// Lanes, which are computed one after another here.
    pub lanes: u32,
}

impl Default for Cost {
    /// 19 MiB, two passes, one lane: about 30 ms.
    fn default() -> Self {
        Self { memory_kib: 19 << 10, passes: 2, lanes: 1 }
    }
}

impl Cost {
    fn params(self) -> Option<Params> {
        let bounded = self.memory_kib <= MEMORY_KIB_MAX && self.passes <= PASSES_MAX && self.lanes <= LANES_MAX;
        Params::new(self.memory_kib, self.passes, self.lanes, Some(HASH_BYTES)).ok().filter(|_| bounded)
    }
}

/// A hash with its salt and cost.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hash {
    cost: Cost,
    salt: [u8; SALT_BYTES],
    hash: [u8; HASH_BYTES],
}

/// A reusable Argon2 buffer. Without reuse, the allocator would keep one for every thread that ever hashed.
#[derive(Default)]
pub struct Memory(Vec<Block>);

impl Hash {
    /// Hashes a password.
    #[must_use]
    pub fn of(password: &[u8], salt: [u8; SALT_BYTES], cost: Cost, memory: &mut Memory) -> Self {
        let mut result = Self { cost, salt, hash: [0; HASH_BYTES] };
        result.hash = result.compute(password, memory).unwrap_or_default();
        result
    }

    /// A dummy hash that matches no password.
    #[must_use]
    pub fn dummy(cost: Cost) -> Self {
        Self { cost, salt: [0; SALT_BYTES], hash: [0; HASH_BYTES] }
    }

    /// Its cost parameters.
    #[must_use]
    pub fn cost(&self) -> Cost {
        self.cost
    }

    fn compute(&self, password: &[u8], memory: &mut Memory) -> Option<[u8; HASH_BYTES]> {
        let (params, mut hash) = (self.cost.params()?, [0; HASH_BYTES]);
        memory.0.resize(params.block_count(), Block::default());
        let argon2 = Argon2::new(Algorithm::Argon2id, Version::V0x13, params);
        argon2.hash_password_into_with_memory(password, &self.salt, &mut hash, &mut memory.0).ok()?;
        Some(hash)
    }

    /// Checks a password, comparing in constant time.
    #[must_use]
    pub fn matches(&self, password: &[u8], memory: &mut Memory) -> bool {
        self.compute(password, memory).is_some_and(|hash| hash.ct_eq(&self.hash).into())
    }

    /// Parses a hash in the exact form that Highwater writes, with a limited cost.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let parsed = PasswordHash::new(text).ok()?;
        let number = |name| parsed.params.get_decimal(name);
        let cost = Cost { memory_kib: number("m")?, passes: number("t")?, lanes: number("p")? };
        cost.params()?;
        let hash =
            Self { cost, salt: parsed.salt?.as_ref().try_into().ok()?, hash: parsed.hash?.as_bytes().try_into().ok()? };
        // Rules out other algorithms, versions and parameters.
        (hash.to_string() == text).then_some(hash)
    }
}

impl fmt::Display for Hash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Cost { memory_kib, passes, lanes } = self.cost;
        let (salt, hash) = Salt::new(&self.salt).ok().zip(Output::new(&self.hash).ok()).ok_or(fmt::Error)?;
        write!(f, "$argon2id$v=19$m={memory_kib},t={passes},p={lanes}${salt}${hash}")
    }
}
