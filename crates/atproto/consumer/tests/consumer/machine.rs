//! Test fixture: runs the PDS state machine in memory. Every transaction commits and sends its firehose events at once.

use crate::stream::did;
use bytes::Bytes;
use highwater_base::Millis;
use highwater_consumer::follower::Source;
use highwater_pds::account::StoredKey;
use highwater_pds::cursor::{self, Start};
use highwater_pds::frame::{self, Kind};
use highwater_pds::lifecycle::{self, Announce, Change, Transition};
use highwater_pds::restore::{self, Lost, Plan};
use highwater_pds::transaction::{self, Refused, Signer};
use highwater_pds::{Account, AccountId, Draft, Entry, Micros, Position, Record, Sequence, State, boot};
use highwater_repo::car::{self, Sections};
use highwater_repo::key::{Curve, PublicKey, SigningKey};
use highwater_repo::mst::{Step, Walk};
use highwater_repo::syntax::Did;
use highwater_repo::write::{Write, stage};
use highwater_repo::{Cid, Tree};
use std::collections::BTreeMap;

#[derive(Clone)]
pub struct Machine {
    pub now: Micros,
    /// A prefix for account names, so that two runs never use the same one.
    pub run: &'static str,
    pub state: State,
    sequence: Sequence,
    blocks: BTreeMap<Cid, Bytes>,
    /// Every event, with its account and type.
    pub sent: Vec<(u64, AccountId, Kind, Bytes)>,
}

/// A distinct key per account, alternating between the curves.
fn key(id: AccountId) -> SigningKey {
    let curve = if id.0.is_multiple_of(2) { Curve::K256 } else { Curve::P256 };
    SigningKey::from_secret(curve, &[id.0 as u8 + 1; 32]).expect("a secret")
}

impl Machine {
    pub fn new(now: Millis) -> Self {
        Self {
            now: Micros(now.0 * 1_000),
            run: "bot",
            state: State::default(),
            sequence: Sequence::default(),
            blocks: BTreeMap::new(),
            sent: Vec::new(),
        }
    }

    /// The current time in milliseconds.
    pub fn millis(&self) -> Millis {
        Millis(self.now.0 / 1_000)
    }

    fn signer<'a>(&self, key: &'a SigningKey) -> Signer<'a> {
        Signer { key, clock_id: 7, rev_min: self.state.rev_min() }
    }

    /// Commits a transaction and sends its events.
    pub fn commit_draft(&mut self, draft: &Draft) {
        let bytes = draft.number(&mut self.sequence).expect("sequence numbers remain");
        let record = Record::decode(bytes.clone()).expect("a record");
        self.state.apply(&record).expect("the record should apply to the current state");
        for entry in record.entries {
            match entry {
                Entry::Event(event) => self.sent.push((event.seq.0, event.account, event.kind, event.frame)),
                Entry::Committed(committed) => {
                    let kept = &bytes[committed.place.start as usize..committed.place.end as usize];
                    for section in Sections::new(kept) {
                        let (cid, range) = section.expect("sections");
                        self.blocks.insert(cid, Bytes::copy_from_slice(&kept[range]));
                    }
                }
                Entry::Fact(_) | Entry::Copied(_) => {}
            }
        }
    }

    /// Commits an account status change. If the log is full (`has_space` is false), commits the version without
    /// firehose events, if there is one.
    fn transition(&mut self, transition: Transition, has_space: bool) {
        if has_space {
            self.commit_draft(&transition.draft);
        } else if let Some(fallback) = transition.fallback {
            self.commit_draft(&fallback);
        }
    }

    pub fn create(&mut self, activate: Option<Announce>, has_space: bool) {
        let id = self.state.next_account();
        let name = format!("{}-{}", self.run, id.0);
        let key = key(id);
        let secret = Bytes::copy_from_slice(&key.secret());
        let stored = StoredKey {
            curve: if id.0.is_multiple_of(2) { Curve::K256 } else { Curve::P256 },
            public: key.public().multibase(),
            sealed: false,
            secret,
        };
        let handle = format!("{name}.pds.example").parse().expect("a handle");
        let account = Account::new((id, did(&name), handle), stored, self.now);
        let transition = lifecycle::create(account, activate, &self.signer(&key), self.now).expect("a new account");
        // If the log is full, the account is created without firehose events, or not at all.
        self.transition(transition, has_space);
    }

    pub fn change(&mut self, id: AccountId, change: Change, has_space: bool) {
        let key = key(id);
        let decided = lifecycle::decide(&self.state.accounts[&id], change, &self.signer(&key), self.now);
        if let Ok(Some(transition)) = decided {
            self.transition(transition, has_space);
        }
    }

    /// Commits record writes to the account's repository. Fails if the account's status forbids writes.
    pub fn write(&mut self, id: AccountId, writes: &[Write]) -> Result<(), Refused> {
        let account = self.state.accounts[&id].clone();
        transaction::may_write(&account)?;
        let key = key(id);
        let head = account.head.expect("it was activated");
        let tree = Tree::open(head.data, &self.blocks).expect("intact");
        let staged = stage(&tree, writes, &self.blocks).expect("writes that fit");
        let rev = self.signer(&key).rev(&account, self.now);
        let prepared = staged.commit(account.did.clone(), rev, &key);
        let block = self.blocks.get(&head.commit).cloned();
        let draft = transaction::commit(&account, &prepared, Vec::new(), block.as_ref(), self.now)?;
        self.commit_draft(&draft);
        Ok(())
    }

    /// Simulates a restart, which forgets sequence numbers that never became durable. Returns the number of events sent
    /// at startup.
    pub fn boot(&mut self) -> usize {
        self.sequence = self.state.sequence.clone();
        self.announce_due()
    }

    fn announce_due(&mut self) -> usize {
        let before = self.sent.len();
        let due: Vec<Account> = boot::due(&self.state).cloned().collect();
        for account in due {
            let block = account.unannounced_head().and_then(|cid| self.blocks.get(&cid).cloned());
            if let Some(draft) = boot::draft(&account, block.as_ref(), self.now).expect("its block is there") {
                self.commit_draft(&draft);
            }
        }
        self.sent.len() - before
    }

    /// Runs a restore that crashes after `accounts_max` accounts. Returns whether it finished.
    pub fn restore(&mut self, id: u64, accounts_max: usize) -> bool {
        self.sequence = self.state.sequence.clone();
        match Plan::new(&self.state, id, Lost::default(), self.now).expect("the clock should allow a restore") {
            Plan::Begin { floor, rev_min } => self.commit_draft(&restore::begin(id, floor, rev_min, self.now)),
            Plan::Resume => {}
            Plan::AlreadyDone => return true,
        }
        let left: Vec<Account> = restore::left(&self.state, id).cloned().collect();
        for (done, account) in left.iter().enumerate() {
            if done == accounts_max {
                return false;
            }
            let key = key(account.id);
            if let Some(draft) =
                restore::account(account, id, &self.signer(&key), self.now).expect("the clock should allow a restore")
            {
                self.commit_draft(&draft);
            }
        }
        self.announce_due();
        self.commit_draft(&restore::done(id, self.now));
        true
    }

    /// The frames that a subscriber with this cursor receives.
    pub fn subscribe(&self, cursor: Option<u64>) -> Vec<Bytes> {
        let (from, outdated) = match cursor::start(cursor, &self.state.events, &self.state.sequence) {
            Start::Live => return Vec::new(),
            Start::Behind { seq, outdated } => (seq, outdated),
            Start::Future { .. } => return vec![frame::error("FutureCursor", "ahead of the stream")],
        };
        let kept = self.sent.iter().filter(|(sequence, account, kind, _)| {
            *sequence > from && !cursor::is_omitted(&self.state, *account, *kind)
        });
        let info = outdated.then(|| frame::outdated_cursor("what is missing was lost"));
        info.into_iter().chain(kept.map(|(.., message)| message.clone())).collect()
    }

    /// The path and CID of each record in the account's repository.
    pub fn records(&self, account: &Account) -> Vec<(String, Cid)> {
        let Some(head) = account.head else { return Vec::new() };
        let (mut walk, mut records) = (Walk::new(&Tree::open(head.data, &self.blocks).expect("intact")), Vec::new());
        while let Some(step) = walk.next(&self.blocks).expect("intact") {
            if let Step::Record(path, cid) = step {
                records.push((path.to_string(), cid));
            }
        }
        records
    }
}

impl Source for Machine {
    fn key(&mut self, did: &Did) -> Option<PublicKey> {
        self.state.by_did(did.as_str()).map(|account| PublicKey::parse(&account.key.public).expect("a key"))
    }

    /// Like `getRepo`, returns nothing for an inactive account.
    fn repo(&mut self, did: &Did) -> Option<Bytes> {
        let account = self.state.by_did(did.as_str()).filter(|account| account.position() == Some(Position::Active))?;
        let head = account.head?;
        let mut blocks = vec![(head.commit, self.blocks[&head.commit].clone())];
        let mut walk = Walk::new(&Tree::open(head.data, &self.blocks).expect("intact"));
        while let Some(step) = walk.next(&self.blocks).expect("intact") {
            blocks.push(match step {
                Step::Node(cid, block) => (cid, block),
                Step::Record(_, cid) => (cid, self.blocks[&cid].clone()),
            });
        }
        Some(car::archive(&head.commit, blocks.iter().map(|(cid, block)| (cid, block))).into())
    }
}
