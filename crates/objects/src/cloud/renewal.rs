//! Fetches credentials again once the bucket has rejected them. The library keeps them until they are about to expire.

use super::attempt::{self, Mode};
use super::observed::Observed;
use futures_util::future::BoxFuture;
use highwater_base::Lock as _;
use object_store::{CredentialProvider, Result};
use std::fmt;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// A missing permission looks the same, and must not flood the service for credentials.
const INTERVAL_MIN: Duration = Duration::from_secs(10);
/// Leaves the request that waits for the renewal some of its 10 s.
const FETCH_TIMEOUT: Duration = Duration::from_secs(8);

type Credentials<T> = Arc<dyn CredentialProvider<Credential = T>>;

struct Renewing<T> {
    create: Box<dyn Fn() -> Result<Credentials<T>> + Send + Sync>,
    current: Mutex<Credentials<T>>,
    renewed_at: Mutex<Option<Instant>>,
    observed: Arc<Observed>,
}

/// Each call of `create` must give a source that has nothing cached.
pub(super) fn renewing<T: Send + Sync + 'static>(
    observed: &Arc<Observed>,
    create: impl Fn() -> Result<Credentials<T>> + Send + Sync + 'static,
) -> Result<Credentials<T>> {
    let current = Mutex::new(create()?);
    Ok(Arc::new(Renewing {
        create: Box::new(create),
        current,
        renewed_at: Mutex::default(),
        observed: observed.clone(),
    }))
}

impl<T> Renewing<T> {
    /// A new source, if a renewal is due.
    fn begin_renewal(&self) -> Option<Credentials<T>> {
        let mut renewed_at = self.renewed_at.locked();
        if !self.observed.was_denied.load(Relaxed) || renewed_at.is_some_and(|at| at.elapsed() < INTERVAL_MIN) {
            return None;
        }
        self.observed.was_denied.store(false, Relaxed);
        *renewed_at = Some(Instant::now());
        (self.create)().ok()
    }
}

impl<T: Send + Sync> CredentialProvider for Renewing<T> {
    type Credential = T;

    fn get_credential<'a: 'b, 'b>(&'a self) -> BoxFuture<'b, Result<Arc<T>>>
    where
        Self: 'b,
    {
        Box::pin(async move {
            // While their service is down, the old ones may still work for other requests.
            if let Some(new) = self.begin_renewal()
                && let Ok(Ok(_)) =
                    tokio::time::timeout(FETCH_TIMEOUT, attempt::run(Mode::Plain, "", new.get_credential())).await
            {
                *self.current.locked() = new;
            }
            let current = self.current.locked().clone();
            current.get_credential().await
        })
    }
}

impl<T> fmt::Debug for Renewing<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Renewing").finish_non_exhaustive()
    }
}
