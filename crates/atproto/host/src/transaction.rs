//! Builds per-account transactions and queues them for the writer.
//!
//! A transaction is built under the account's lock, on top of the account's pending transactions (queued but not yet
//! durable). The result is a *draft*: its changes and firehose events, which have no sequence numbers yet.

use crate::backlinks::Backlinks;
use crate::blocks::{AccountBlocks, tree};
use crate::error::{CommitError, ReadError, stopped};
use crate::pending::{Pending, ResultSender, pending};
use crate::queue::{CommitCallback, QueuedTransaction};
use crate::shared::Shared;
use crate::slot::{PendingState, RetryGuard, Slot, TransactionState, lock};
use bytes::Bytes;
use highwater_base::planted::{Bug, active};
use highwater_pds::{AccessError, Account, Caller, Draft, Micros, Part, Signer, blob};
use highwater_repo::key::SigningKey;
use highwater_repo::{Cid, Tid, Tree};
use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::Ordering;
use std::sync::{Arc, MutexGuard};

/// An open transaction. It holds the account's lock, so no other transaction of the account can be queued.
pub(crate) struct Transaction<'a> {
    shared: &'a Arc<Shared>,
    slot: &'a Arc<Slot>,
    transaction_state: MutexGuard<'a, TransactionState>,
    /// The transaction's timestamp.
    pub at: Micros,
    rev_min: Option<Tid>,
}

/// What a transaction submits in addition to its draft.
#[derive(Default)]
pub(crate) struct Submission {
    pub fallback: Option<Draft>,
    pub urgent: bool,
    pub tree: Option<Tree>,
    /// Blocks that the next transaction may need before this one is durable.
    pub blocks: BTreeMap<Cid, Bytes>,
}

/// A built transaction, and the result to return once it is durable.
pub(crate) struct Built<T> {
    /// An empty draft changes nothing.
    pub draft: Draft,
    pub submission: Submission,
    pub output: T,
}

impl<T> Built<T> {
    /// A transaction that changes nothing.
    pub fn nothing(open_transaction: &Transaction<'_>, output: T) -> Self {
        Self { draft: Draft::new(open_transaction.at), submission: Submission::default(), output }
    }
}

/// Locks the account, checks the caller's credential, builds a transaction and queues it.
///
/// The result is delivered only once all the state it depends on is durable, even for a rejection or a no-op. Otherwise
/// a client could act on state that a power failure undoes.
pub(crate) fn run_transaction<T, E>(
    shared: &Arc<Shared>,
    caller: &Caller,
    absent: E,
    build: impl FnOnce(&mut Transaction<'_>) -> Result<Built<T>, E>,
) -> Pending<Result<T, E>>
where
    T: Send + 'static,
    E: From<CommitError> + From<AccessError> + Send + 'static,
{
    let (reply, waiting) = pending(stopped);
    let slot = shared.slots.get(caller.account);
    match Transaction::begin(shared, &slot) {
        None => reply.send(Err(absent)),
        // This transaction would build on rejected state, and would make the urgent retry fail again.
        Some(_) if slot.is_retrying() => reply.send(Err(CommitError::Overtaken.into())),
        Some(mut open_transaction) => {
            let built = open_transaction.check(caller, build);
            open_transaction.finish(built, Box::new(move |output| reply.send(output)));
        }
    }
    waiting
}

/// Like [`run_transaction`], for restrictions such as locking an account, which must succeed even if earlier writes
/// fail.
///
/// If it depended on a rejected transaction, the writer thread rebuilds it. The account accepts no ordinary
/// transactions meanwhile.
pub(crate) fn run_urgent_transaction<T, E>(
    shared: &Arc<Shared>,
    caller: &Caller,
    absent: E,
    build: impl Fn(&mut Transaction<'_>) -> Result<Built<T>, E> + Send + 'static,
) -> Pending<Result<T, E>>
where
    T: Send + 'static,
    E: From<CommitError> + From<AccessError> + PartialEq + Send + 'static,
{
    let (reply, waiting) = pending(stopped);
    let slot = shared.slots.get(caller.account);
    if Transaction::begin(shared, &slot).is_none() {
        return Pending::ready(Err(absent));
    }
    Urgent { shared: Arc::clone(shared), slot, caller: caller.clone(), build, reply, retrying: None }.take();
    waiting
}

/// An urgent transaction that can be retried.
struct Urgent<B, T> {
    shared: Arc<Shared>,
    slot: Arc<Slot>,
    caller: Caller,
    build: B,
    reply: ResultSender<T>,
    /// Held from the first retry on.
    retrying: Option<RetryGuard>,
}

impl<B, T, E> Urgent<B, Result<T, E>>
where
    B: Fn(&mut Transaction<'_>) -> Result<Built<T>, E> + Send + 'static,
    T: Send + 'static,
    E: From<CommitError> + From<AccessError> + PartialEq + Send + 'static,
{
    fn take(self) {
        let (shared, slot) = (Arc::clone(&self.shared), Arc::clone(&self.slot));
        let Some(mut open_transaction) = Transaction::begin(&shared, &slot) else { return };
        let built = open_transaction.check(&self.caller, &self.build);
        open_transaction.finish(
            built,
            Box::new(move |output| match output {
                Err(why) if why == E::from(CommitError::Overtaken) => {
                    let retrying = self.retrying.or_else(|| Some(RetryGuard::of(&self.slot)));
                    Self { retrying, ..self }.take();
                }
                output => {
                    drop(self.retrying);
                    self.reply.send(output);
                }
            }),
        );
    }
}

/// The account's row including pending transactions, or `None` if the account does not exist.
pub(crate) fn current_row(shared: &Shared, slot: &Slot, transaction_state: &TransactionState) -> Option<Account> {
    let generation = slot.generation.load(Ordering::Acquire);
    match &transaction_state.pending {
        Some(pending) if transaction_state.generation == generation && !slot.is_settled() => Some(pending.row.clone()),
        _ => shared.state().accounts.get(&slot.id).cloned(),
    }
}

impl<'a> Transaction<'a> {
    /// Locks the account. Returns `None` if it does not exist.
    pub fn begin(shared: &'a Arc<Shared>, slot: &'a Arc<Slot>) -> Option<Self> {
        let mut transaction_state = lock(&slot.transaction_state);
        // Load the generation first. Everything queued in an older generation is then either rejected or durable.
        let generation = slot.generation.load(Ordering::Acquire);
        let settled = slot.settled.load(Ordering::Acquire);
        let fresh =
            transaction_state.pending.is_none() || transaction_state.generation != generation || slot.is_settled();
        if transaction_state.generation != generation {
            // The index may lack a record whose deletion was rejected.
            lock(&slot.backlinks).clear();
        }
        let at = shared.now();
        let state = shared.state();
        let rev_min = state.rev_min();
        if fresh {
            let row = state.accounts.get(&slot.id)?.clone();
            transaction_state.pending =
                Some(PendingState { row, tree: None, blocks: VecDeque::new(), blobs: VecDeque::new() });
            transaction_state.generation = generation;
        } else if let Some(pending) = &mut transaction_state.pending {
            pending.settle(settled);
        }
        drop(state);
        Some(Self { shared, slot, transaction_state, at, rev_min })
    }

    fn pending(&self) -> &PendingState {
        self.transaction_state.pending.as_ref().expect("set when the transaction began")
    }

    fn pending_mut(&mut self) -> &mut PendingState {
        self.transaction_state.pending.as_mut().expect("set when the transaction began")
    }

    /// The account's row, including pending transactions.
    pub fn row(&self) -> &Account {
        &self.pending().row
    }

    /// Whether the account was in the backup of the last restore.
    pub fn was_restored(&self) -> bool {
        highwater_pds::restore::was_restored(&self.shared.state(), self.row())
    }

    /// Whether the account has pending transactions.
    pub fn is_ahead(&self) -> bool {
        !self.slot.is_settled()
    }

    /// The account's blocks, including pending transactions.
    pub fn blocks(&self) -> Result<AccountBlocks<'_>, ReadError> {
        let extent = self.shared.state().accounts.get(&self.slot.id).map(|account| account.blocks);
        let blocks = AccountBlocks::open(self.shared, self.slot, extent.unwrap_or_default())?;
        Ok(blocks.with(self.pending()))
    }

    /// The account's tree, including pending transactions.
    pub fn tree(&mut self) -> Result<Tree, ReadError> {
        if let Some(tree) = &self.pending().tree {
            return Ok(tree.clone());
        }
        let tree = match self.row().head {
            None => Tree::new(),
            // Nodes that are not durable yet are among the pending blocks.
            Some(head) if self.is_ahead() => {
                let blocks = self.blocks()?;
                Tree::open(head.data, &blocks).map_err(|error| blocks.explain(error))?
            }
            Some(_) => tree(self.shared, self.slot, self.row())?,
        };
        self.pending_mut().tree = Some(tree.clone());
        Ok(tree)
    }

    /// The account's blobs, including pending transactions.
    pub fn blobs(&self) -> blob::Blobs {
        let mut blobs = self.shared.state().blobs.get(&self.slot.id).cloned().unwrap_or_default();
        // Some changes may already be durable. Applying them again in order is harmless.
        let changes = self.pending().blobs.iter().flat_map(|(_, changes)| changes);
        changes.for_each(|change| blobs.apply(change));
        blobs
    }

    /// Reads the account's durable blobs, their totals, and the changes that may not be durable yet, without a copy.
    pub fn with_blobs<T>(&self, read: impl FnOnce(&blob::Blobs, blob::Usage, &[&blob::Change]) -> T) -> T {
        let pending: Vec<_> = self.pending().blobs.iter().flat_map(|(_, changes)| changes).collect();
        let (state, id) = (self.shared.state(), self.slot.id);
        read(state.blobs.get(&id).unwrap_or(&blob::Blobs::default()), state.blob_usage(id), &pending)
    }

    /// The account's records by subject.
    pub fn backlinks(&self) -> MutexGuard<'_, Backlinks> {
        lock(&self.slot.backlinks)
    }

    /// Whether the account has blobs at all.
    pub fn has_blobs(&self) -> bool {
        self.shared.state().blobs.get(&self.slot.id).is_some_and(|blobs| !blobs.0.is_empty())
            || !self.pending().blobs.is_empty()
    }

    /// The account's key.
    pub fn key(&self) -> Result<&'a SigningKey, ReadError> {
        key(self.shared, self.slot, self.row())
    }

    /// A signer for the account's commits.
    pub fn signer<'k>(&self, key: &'k SigningKey) -> Signer<'k> {
        Signer { key, clock_id: self.shared.clock_id, rev_min: self.rev_min }
    }

    /// The latest commit block, if the next event needs it.
    pub fn head_block(&self) -> Result<Option<Bytes>, ReadError> {
        self.row().unannounced_head().map(|cid| self.blocks()?.get(&cid)).transpose()
    }

    fn check<T, E: From<AccessError>>(
        &mut self,
        caller: &Caller,
        build: impl FnOnce(&mut Self) -> Result<Built<T>, E>,
    ) -> Result<Built<T>, E> {
        caller.authority.check(self.row())?;
        build(self)
    }

    /// Submits the transaction. `reply` receives the result once all the state it depends on is durable.
    fn finish<T, E>(self, built: Result<Built<T>, E>, reply: Box<dyn FnOnce(Result<T, E>) + Send>)
    where
        T: Send + 'static,
        E: From<CommitError> + Send + 'static,
    {
        let (draft, submission, output) = match built {
            Ok(Built { draft, submission, output }) => (draft, submission, Ok(output)),
            Err(refused) => (Draft::new(self.at), Submission::default(), Err(refused)),
        };
        if draft.parts.is_empty() && (!self.is_ahead() || active(Bug::AnswerEarly)) {
            drop(self);
            return reply(output);
        }
        let done = Box::new(move |settled: Result<(), CommitError>| reply(settled.map_err(E::from).and(output)));
        self.submit(draft, submission, done);
    }

    /// Queues the transaction. `done` receives its outcome.
    fn submit(mut self, draft: Draft, submission: Submission, done: CommitCallback) {
        let Submission { fallback, urgent, mut tree, blocks } = submission;
        if let Some(tree) = &mut tree {
            tree.keep_layers(crate::slot::TREE_LAYERS);
        }
        let changes: Vec<_> = draft.parts.iter().filter_map(blob_change).collect();
        let generation = self.transaction_state.generation;
        let number = self.slot.queued.load(Ordering::Relaxed) + 1;
        let mut row = self.row().clone();
        row.advance(&draft);
        let transaction = QueuedTransaction {
            slot: Some((Arc::clone(self.slot), generation)),
            chain: None,
            draft,
            fallback,
            urgent,
            tree: tree.clone(),
            done,
        };
        // Count it before queueing, because it may complete immediately.
        self.slot.queued.store(number, Ordering::Release);
        if let Err(refused) = self.shared.queue.offer(transaction) {
            self.slot.queued.store(number - 1, Ordering::Release);
            drop(self);
            let (transaction, why) = *refused;
            return (transaction.done)(Err(why));
        }
        let pending = self.pending_mut();
        pending.row = row;
        pending.tree = tree.or_else(|| pending.tree.take());
        if !blocks.is_empty() {
            pending.blocks.push_back((number, blocks));
        }
        if !changes.is_empty() {
            pending.blobs.push_back((number, changes));
        }
    }
}

fn blob_change(part: &Part) -> Option<blob::Change> {
    match part {
        Part::Fact(highwater_pds::Fact::Blob(_, change)) => Some(change.clone()),
        _ => None,
    }
}

/// Returns the account's signing key, decrypting it on first use.
pub(crate) fn key<'a>(shared: &Shared, slot: &'a Slot, row: &Account) -> Result<&'a SigningKey, ReadError> {
    slot.key.get_or_load(&row.key.public, || decrypt_key(shared, row))
}

fn decrypt_key(shared: &Shared, row: &Account) -> Result<SigningKey, ReadError> {
    let corrupt = |what: &str| ReadError::Damaged(format!("the key of {}: {what}", row.did));
    let secret = shared.unseal(row.key.sealed, &row.key.secret).ok_or_else(|| corrupt("it cannot be decrypted"))?;
    let secret: [u8; 32] = secret.try_into().map_err(|_| corrupt("it is not 32 bytes long"))?;
    SigningKey::from_secret(row.key.curve, &secret).map_err(|error| corrupt(&error.to_string()))
}

/// Queues a draft that belongs to no account.
pub(crate) fn submit_without_account(shared: &Shared, draft: Draft, done: CommitCallback) -> Result<(), CommitError> {
    shared.queue.push(QueuedTransaction {
        slot: None,
        chain: None,
        draft,
        fallback: None,
        urgent: false,
        tree: None,
        done,
    })
}
