//! Tests the subscription state machine: path patterns, delivery retries, leases, acknowledgements and limits.
//!
//! A subscription follows a set of streams (its *links*). A *wake* notifies a webhook or a worker that they have new
//! data.

use highwater_base::{Millis, Offset};
use highwater_stream::subscription::*;
use highwater_stream::tail::{Change, Position, Tail};

/// One subscription to `a/*` with a lease of a second. `a/x` had 3 bytes when it was created.
#[derive(Default)]
struct Fixture {
    registry: Registry,
    now: u64,
    entries: u64,
}

fn tail(object: u64, next: u64) -> Option<Tail> {
    Some(Tail { object, next: Offset(next), ..Tail::default() })
}

impl Fixture {
    fn new(target: fn(String) -> Target) -> Self {
        let (mut fixture, pattern) = (Self::default(), Some(Pattern("a/*".into())));
        let settings = Settings {
            target: target("a/wake".into()),
            pattern,
            streams: [].into(),
            lease_ms: 1_000,
            description: None,
        };
        assert_eq!(
            fixture.apply(Command::Put("s".into(), settings.into(), Owner::default(), Vec::new())),
            Ok(Reply::Created)
        );
        fixture.set(tail(1, 3));
        fixture
    }

    fn apply(&mut self, command: Command) -> Result<Reply, Rejection> {
        self.entries += 1;
        self.registry.apply(&Entry { at: Millis(self.now), nonce: self.entries, command })
    }

    fn act(&mut self, action: Action) -> Result<Reply, Rejection> {
        self.apply(Command::To("s".into(), 1, action))
    }

    fn observe(&mut self, index: u64, changes: Vec<Change>) {
        let position = Position { history: 0, index };
        assert!(
            self.apply(Command::Observe(Observation {
                revision: 1,
                group: 0,
                position,
                scanned: true,
                partial: false,
                changes
            }))
            .is_ok()
        );
    }

    fn set(&mut self, tail: Option<Tail>) {
        self.observe(self.entries, vec![("a/x".into(), tail)]);
    }

    fn wake(&mut self, action: Action) -> (u64, u64) {
        let Ok(Reply::Wake { wake, generation, .. }) = self.act(action) else { panic!("no wake") };
        (wake, generation)
    }

    fn ack(&mut self, (wake, generation): (u64, u64), offset: u64, done: bool) -> Result<Reply, Rejection> {
        self.act(Action::Ack { wake, generation, acks: vec![("a/x".into(), Offset(offset))], done })
    }

    fn get(&self) -> &Subscription {
        &self.registry.subscriptions()["s"]
    }

    fn cursors(&self) -> Vec<(u64, u64)> {
        self.get().cursors().map(|cursor| (cursor.acked.0, cursor.tail.0)).collect()
    }
}

#[test]
fn patterns_match_whole_segments() {
    for (pattern, yes, no) in [
        ("a/*", "a/b", "a a/b/c ab/c"),
        ("a/**", "a a/b a/b/c", "ab b/a"),
        ("a/b/**/**", "a/b a/b/c", "a"),
        ("a/*/**", "a/b a/b/c", "a"),
        ("a/**/*", "a/b a/b/c", "a"),
        ("**/z", "z a/z z/a/z", "z/a az"),
        ("a/**/b/*", "a/b/c a/b/b/b/c", "a/b a/b/c/d"),
        ("a", "a", "ab a/b"),
    ] {
        let matches = |path| Pattern(pattern.into()).matches(path);
        assert!(yes.split(' ').all(matches) && !no.split(' ').any(matches), "{pattern}");
    }
}

#[test]
fn retries_back_off_and_acknowledge_only_the_first_offer() {
    let mut s = Fixture::new(Target::Webhook);
    assert_eq!(s.get().due(), None);
    s.set(tail(1, 5));
    let first = s.wake(Action::Attempt);
    s.set(tail(1, 9));
    for seconds in [1, 2, 4, 8, 16, 32, 60, 60] {
        s.act(Action::Delivered(1, Delivery::Failed("500".into()))).unwrap();
        let delay = s.get().due().unwrap().0 - s.now;
        assert!(
            (seconds * 800..=seconds * 1_200).contains(&delay) && s.act(Action::Attempt) == Ok(Reply::Done),
            "{delay}"
        );
        s.now += delay;
        assert_eq!(s.wake(Action::Attempt), first);
    }
    s.act(Action::Delivered(1, Delivery::Done)).unwrap();
    assert_eq!(s.wake(Action::Attempt).1, 2);
    s.act(Action::Delivered(1, Delivery::Done)).unwrap();
    assert_eq!((s.cursors(), &s.get().failure), (vec![(5, 9)], &None));
}

#[test]
fn a_heartbeat_extends_a_lease_and_its_expiry_fences_the_worker() {
    let (mut s, claim) = (Fixture::new(Target::WakeStream), |worker: &str| Action::Claim(worker.into()));
    s.observe(2, vec![("a/wake".into(), tail(2, 1))]);
    assert_eq!(s.act(claim("one")), Err(Rejection::NoPendingWork));
    s.set(tail(1, 9));
    let one = s.wake(claim("one"));
    s.now = 900;
    assert_eq!(
        (s.ack(one, 10, true), s.ack(one, 4, false)),
        (Err(Rejection::PastEnd("a/x".into())), Ok(Reply::Acked(false)))
    );
    s.now = 1_899;
    assert_eq!(s.act(claim("two")), Err(Rejection::AlreadyClaimed("one".into(), 1)));
    s.now = 1_900;
    assert_eq!(s.ack(one, 9, true), Err(Rejection::Fenced));
    let two = s.wake(claim("two"));
    assert_eq!(
        (s.ack(one, 9, true), s.ack(two, 0, true), s.cursors()),
        (Err(Rejection::Fenced), Ok(Reply::Acked(true)), vec![(4, 9)])
    );
}

#[test]
fn an_ack_never_skips_data_that_replaced_what_was_offered() {
    let restored = tail(1, 20).map(|tail| Tail { restored: Some((1, Offset(2))), ..tail });
    for (replacement, expected) in [(tail(2, 20), (0, 20)), (restored, (2, 20)), (tail(1, 1), (1, 1))] {
        let mut s = Fixture::new(Target::Webhook);
        s.set(tail(1, 9));
        let wake = s.wake(Action::Attempt);
        s.set(replacement);
        s.observe(1, vec![("a/x".into(), None)]);
        s.ack(wake, 9, true).unwrap();
        assert_eq!(s.cursors(), [expected]);
    }
}

#[test]
fn a_new_link_is_observed_from_where_it_was_looked_up() {
    let (mut s, position) = (Fixture::new(Target::Webhook), Position { history: 0, index: 5 });
    s.observe(10, Vec::new());
    s.act(Action::Link(Owner::default(), vec![(0, position, ("b".into(), None))])).unwrap();
    s.observe(11, Vec::new());
    assert_eq!(s.registry.since(0), Some(Some(position)));
}

#[test]
fn link_overflow_is_reported_and_rescanned_when_below_limit() {
    let (mut s, many) =
        (Fixture::new(Target::Webhook), |count, tail| (0..count).map(|n| (format!("a/{n}"), tail)).collect());
    s.observe(2, many(LINKS_MAX, tail(2, 1)));
    assert!(s.get().overflowed);
    assert!(matches!(s.act(Action::Attempt), Ok(Reply::Wake { streams, .. }) if streams.len() == 1_000));
    s.observe(3, many(1_000, None));
    assert_eq!((s.get().overflowed, s.registry.since(0)), (false, Some(None)));
}

fn configure(subscriptions: u64, links: u64) -> Command {
    Command::Configure([("team".to_owned(), Limits { subscriptions, links })].into())
}

fn put(id: &str, account: Option<&str>, pattern: &str, explicit: &[&str]) -> Command {
    let settings = Settings {
        target: Target::Webhook("hook".into()),
        pattern: Some(Pattern(pattern.into())),
        streams: explicit.iter().map(|path| (*path).to_owned()).collect(),
        lease_ms: 1_000,
        description: None,
    };
    let streams = explicit.iter().map(|path| (0, Position::default(), ((*path).to_owned(), None))).collect();
    Command::Put(id.into(), settings.into(), Owner { account: account.map(Into::into), ..Owner::default() }, streams)
}

#[test]
fn account_limits_reject_only_additions() {
    let (mut s, team) = (Fixture::default(), Some("team"));
    s.apply(put("s", team, "a/*", &[])).unwrap();
    s.observe(1, vec![("a/1".into(), tail(1, 1)), ("a/2".into(), tail(2, 1))]);
    s.apply(configure(1, 1)).unwrap();
    s.observe(2, vec![("a/3".into(), tail(3, 1))]);
    assert!(s.get().overflowed && s.cursors().len() == 2);
    assert_eq!(s.apply(put("s", team, "a/*", &[])), Ok(Reply::Done));

    let too_many = Err(Rejection::Limit(1, "subscriptions per account"));
    assert_eq!(s.apply(put("t", team, "b/*", &[])), too_many);
    s.apply(put("t", None, "b/*", &[])).unwrap();
    assert_eq!(
        s.apply(put("t", team, "b/*", &[])),
        too_many,
        "taking over a subscription should count toward the limit"
    );

    s.apply(configure(3, 3)).unwrap();
    assert_eq!((s.get().overflowed, s.registry.since(0)), (false, Some(None)), "the group is scanned again");
    assert_eq!(s.apply(put("u", team, "c/*", &["x/1", "x/2"])), Err(Rejection::Limit(3, "linked streams per account")));
    s.apply(put("u", team, "c/*", &["x/1"])).unwrap();
    let link = Action::Link(s.get().owner.clone(), vec![(0, Position::default(), ("x/2".into(), None))]);
    assert_eq!(s.act(link), Err(Rejection::Limit(3, "linked streams per account")));
    assert!(Registry::decode(&s.registry.encode()).unwrap() == s.registry);
}

#[test]
fn a_double_star_follows_its_parent_unless_that_is_outside_the_account() {
    for (account, pattern, parent, followed) in
        [(None, "a/**", "a", true), (Some("team"), "a/b/**", "a/b", true), (Some("team"), "a/**", "a", false)]
    {
        let mut s = Fixture::default();
        s.apply(configure(1, 1)).unwrap();
        s.apply(put("s", account, pattern, &[])).unwrap();
        s.observe(1, vec![(parent.into(), tail(1, 1))]);
        assert_eq!(s.cursors().len(), usize::from(followed), "{pattern}");
        assert_eq!(s.get().roots().any(|root| root == parent), followed, "{pattern}");
    }
}
