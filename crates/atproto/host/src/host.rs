//! `Host`, the handle through which callers use a running PDS. Other modules add its reads and writes.
//!
//! A host lasts for one *session*: its writer's right to propose to the PDS's Raft group, which ends with the leader's
//! term at the latest.

use crate::error::{CommitError, CursorRefused, stopped};
use crate::layout::Paths;
use crate::options::Options;
use crate::pending::{Pending, pending};
use crate::shared::Shared;
use crate::storage::Storage;
use crate::subscription::Subscription;
use highwater_node::pds::Lineage;
use highwater_pds::names::Zone;
use highwater_pds::{Draft, Fact, Micros, State};
use std::sync::Arc;

/// A handle to a running PDS. Clones share the same PDS.
#[derive(Clone)]
pub struct Host {
    pub(crate) shared: Arc<Shared>,
    /// Whether reads are made as the account's owner.
    pub(crate) owner: bool,
    /// Whether reads ignore the account's status, unless it is erased.
    pub(crate) admin: bool,
}

impl std::fmt::Debug for Host {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Host").field("directory", &self.shared.options.directory).finish_non_exhaustive()
    }
}

impl Host {
    /// Returns a handle that reads as the account's owner, and so can read a deactivated account.
    #[must_use]
    pub fn for_owner(&self) -> Self {
        Self { owner: true, ..self.clone() }
    }

    /// Returns a handle that can also read an account that is taken down or locked.
    #[must_use]
    pub fn for_admin(&self) -> Self {
        Self { admin: true, ..self.clone() }
    }

    /// Calls `read` with the durable state. Writes are blocked meanwhile, so it must be brief and must not call this
    /// method again.
    pub fn state<T>(&self, read: impl FnOnce(&State) -> T) -> T {
        read(&self.shared.state())
    }

    /// The current time.
    #[must_use]
    pub fn now(&self) -> Micros {
        self.shared.now()
    }

    /// The clock of [`Self::now`]. In a cluster, it follows the majority of the nodes.
    #[must_use]
    pub fn clock(&self) -> Arc<dyn highwater_base::Clock> {
        Arc::clone(&self.shared.clock)
    }

    /// The configuration.
    #[must_use]
    pub fn options(&self) -> &Options {
        &self.shared.options
    }

    /// The DNS zone of account handles and DIDs.
    #[must_use]
    pub fn zone(&self) -> &Zone {
        &self.shared.zone
    }

    /// The paths of the PDS files.
    #[must_use]
    pub fn paths(&self) -> &Paths {
        &self.shared.paths
    }

    /// The disk that holds the files.
    #[must_use]
    pub fn disk(&self) -> &Arc<dyn highwater_disk::Disk> {
        &self.shared.disk
    }

    /// The files of uploads in progress.
    #[must_use]
    pub fn blob_files(&self) -> &Arc<crate::blobs::BlobFiles> {
        &self.shared.blob_files
    }

    /// Returns 64 bits from the random source used for keys.
    #[must_use]
    pub fn random_u64(&self) -> u64 {
        self.shared.random_u64()
    }

    /// Encrypts a secret if a key is configured. Returns whether it was encrypted, and the bytes to store.
    #[must_use]
    pub fn seal(&self, secret: &[u8]) -> (bool, bytes::Bytes) {
        self.shared.seal(secret)
    }

    /// Decrypts a stored secret. Returns `None` if it is corrupt or the key is wrong.
    #[must_use]
    pub fn unseal(&self, sealed: bool, secret: &[u8]) -> Option<Vec<u8>> {
        self.shared.unseal(sealed, secret)
    }

    /// Subscribes to the firehose, starting after `cursor` or with the next event.
    /// # Errors
    /// [`CursorRefused`].
    pub fn subscribe(&self, cursor: Option<u64>) -> Result<Subscription, CursorRefused> {
        Subscription::new(Arc::clone(&self.shared), cursor)
    }

    /// The accounts that have an event after `cursor`, each with their kinds in order. `None` if some of those
    /// events have expired or cannot be read, or if they take more than one read of the largest size.
    #[must_use]
    pub fn accounts_after(
        &self,
        cursor: u64,
    ) -> Option<std::collections::BTreeMap<highwater_pds::AccountId, Vec<highwater_pds::frame::Kind>>> {
        crate::subscription::accounts_after(&self.shared, cursor)
    }

    /// The stored time of the first retained event after `cursor`, if it can be read.
    #[must_use]
    pub fn event_time_after(&self, cursor: u64) -> Option<Micros> {
        crate::subscription::event_time_after(&self.shared, cursor)
    }

    /// The first few commits among `events`, or none if they cannot be read.
    #[must_use]
    pub fn first_commits(&self, events: std::ops::RangeInclusive<u64>) -> Vec<highwater_pds::relay::rollback::Commit> {
        crate::subscription::first_commits(&self.shared, events).unwrap_or_default()
    }

    /// Each account's last commit among the retained `events`, or none if they cannot be read.
    #[must_use]
    pub fn last_commits(&self, events: std::ops::RangeInclusive<u64>) -> Vec<highwater_pds::relay::rollback::Commit> {
        crate::subscription::last_commits(&self.shared, events).unwrap_or_default()
    }

    /// Durably records a state change that belongs to no account, such as that relays were asked to crawl.
    pub fn note(&self, fact: Fact) -> Pending<Result<(), CommitError>> {
        let (sender, waiting) = pending(stopped);
        let draft = Draft::new(self.now()).fact(fact);
        let done = Box::new(move |result| sender.send(result));
        match crate::transaction::submit_without_account(&self.shared, draft, done) {
            Ok(()) => waiting,
            Err(why) => Pending::ready(Err(why)),
        }
    }

    /// Firehose events in the current hour, and the account that caused the most with its count.
    #[must_use]
    pub fn hourly_events(&self) -> (u64, Option<(highwater_pds::AccountId, u64)>) {
        crate::slot::lock(&self.shared.stats).hourly.summary(self.shared.clock.monotonic())
    }

    /// Whether this host may still serve the PDS. If its session has ended, this call also stops the host.
    #[must_use]
    pub fn is_current(&self) -> bool {
        if self.shared.storage.inspect(|_, _| ()).is_none() {
            self.shared.step_down();
        }
        self.ended().is_none()
    }

    /// Whether this host has every write that was acknowledged before the call. In a cluster, this asks a majority.
    pub async fn confirm(&self) -> bool {
        let Storage::Attached(link, session) = &self.shared.storage else { return false };
        self.ended().is_none() && link.confirm(*session).await
    }

    /// Starts replicating the PDS across the cluster, if that is possible and not done yet. Blocks.
    /// # Errors
    /// The checkpoint or the change of the topology failed. The call can be repeated.
    pub fn replicate(&self) -> Result<(), String> {
        let Some(link) = self.shared.storage.link().filter(|link| link.may_replicate() && !link.is_replicated()) else {
            return Ok(());
        };
        if !self.supports_v8() && self.state(highwater_pds::takeover::last_account).is_some() {
            return Err("a PDS that was taken over needs peer protocol 8; upgrade every node".into());
        }
        let ready = self.shared.storage.inspect(|machine, _| machine.group.is_ready.then_some(machine.group.lineage));
        let Some(lineage) = ready.flatten() else { return Ok(()) };
        // Checkpoint first. After a restart the replica must know its lineage (the ID of its history) at once, or the
        // node would discard it.
        link.pin().map_err(|why| why.to_string())?;
        link.set_lineage(lineage, Lineage::NONE).map_err(|error| error.to_string())?;
        tracing::info!(event = "pds_replicated", "the cluster now replicates the PDS");
        Ok(())
    }

    /// Whether every node speaks peer protocol 8, and so can serve the values that `docs/formats/pds.md` lists for it.
    #[must_use]
    pub fn supports_v8(&self) -> bool {
        self.shared.storage.link().is_some_and(|link| link.supports_v8())
    }

    /// The reason why the PDS stopped accepting writes, if it has.
    #[must_use]
    pub fn ended(&self) -> Option<String> {
        self.shared.queue.ended()
    }
}
