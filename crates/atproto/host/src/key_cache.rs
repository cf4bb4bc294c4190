//! An account's decrypted signing keys.

use highwater_repo::key::SigningKey;
use std::sync::OnceLock;

/// A list that only grows, so that a transaction can borrow a key while the account rotates to the next one.
#[derive(Debug, Default)]
pub(crate) struct KeyCache(OnceLock<Box<Entry>>);

#[derive(Debug)]
struct Entry {
    public: String,
    key: SigningKey,
    next: KeyCache,
}

impl KeyCache {
    /// The key with this public key, loaded on first use.
    pub fn get_or_load<E>(&self, public: &str, load: impl Fn() -> Result<SigningKey, E>) -> Result<&SigningKey, E> {
        let mut cache = self;
        loop {
            let entry = match cache.0.get() {
                Some(entry) => entry,
                None => {
                    let entry = Entry { public: public.to_owned(), key: load()?, next: Self::default() };
                    cache.0.get_or_init(|| Box::new(entry))
                }
            };
            if entry.public == public {
                return Ok(&entry.key);
            }
            cache = &entry.next;
        }
    }
}
