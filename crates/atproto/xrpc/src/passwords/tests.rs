//! Tests of password hashing and its concurrency limits.

use super::*;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::task::JoinSet;

const BOT: Party = Party::Address(IpAddr::V4(Ipv4Addr::LOCALHOST));
const CHEAP: Cost = Cost { memory_kib: 8, passes: 1, lanes: 1 };

/// The vector is that of the reference implementation of Argon2 (`argon2-cffi` 25.1, `hash_secret`).
#[test]
fn hash_matches_reference_vector() {
    let hash = Hash::of(
        b"correct horse battery staple",
        *b"somesaltsomesalt",
        Cost { memory_kib: 64, passes: 2, lanes: 1 },
        &mut Memory::default(),
    );
    assert_eq!(
        hash.to_string(),
        "$argon2id$v=19$m=64,t=2,p=1$c29tZXNhbHRzb21lc2FsdA$Sr6N/nCmohWCvF7EZislLIdwA8ojCXux0K30ccqFS30"
    );
    assert_eq!(Hash::parse(&hash.to_string()), Some(hash));
}

#[test]
fn excessive_cost_parameters_are_rejected() {
    let good = Hash::of(b"password", [1; 16], CHEAP, &mut Memory::default()).to_string();
    assert!(
        Hash::parse(&good).is_some_and(|hash| hash.matches(b"password", &mut Memory::default())
            && !hash.matches(b"passwore", &mut Memory::default()))
    );
    for (from, to) in [
        ("m=8", "m=4294967295"),
        ("m=8", "m=65537"),
        ("m=8", "m=1"),
        ("t=1", "t=17"),
        ("t=1", "t=0"),
        ("p=1", "p=200"),
        ("v=19", "v=16"),
        ("argon2id", "argon2i"),
        ("m=8,t=1,p=1", "m=8,t=1,p=1,data=AAAA"),
        ("m=8,t=1,p=1", "t=1,m=8,p=1"),
        ("$m", "m"),
    ] {
        let bad = good.replacen(from, to, 1);
        assert_ne!(good, bad);
        assert_eq!(Hash::parse(&bad), None, "{bad}");
    }
    assert_eq!(Hash::parse(&format!("{good}$")), None);
    assert_eq!(Hash::parse(""), None);
}

#[tokio::test]
async fn password_matches_only_its_own_hash() {
    let passwords = Passwords::new(CHEAP);
    let hash = passwords.hash(BOT, "long enough", [3; 16]).await.expect("a hash");
    assert!(passwords.verify(BOT, "long enough", Some(&hash)).await.expect("checked"));
    for (password, kept) in [
        ("long enougH", Some(hash.as_str())),
        ("", Some(&hash)),
        ("long enough", None),
        ("long enough", Some("")),
        ("long enough", Some("$argon2id$v=19$m=8,t=1,p=1$$")),
        (&"x".repeat(513), Some(&hash)),
    ] {
        assert!(!passwords.verify(BOT, password, kept).await.expect("checked"), "{password} {kept:?}");
    }
    assert!(passwords.hash(BOT, "short", [3; 16]).await.is_err());
    assert!(passwords.hash(BOT, &"x".repeat(513), [3; 16]).await.is_err());
}

/// If unknown names failed faster than wrong passwords, anyone could enumerate accounts.
#[test]
fn unknown_account_costs_the_same_work() {
    let kept = Hash::of(b"password", [1; 16], CHEAP, &mut Memory::default());
    assert_eq!(Hash::dummy(CHEAP).cost(), kept.cost());
    assert_ne!(Hash::dummy(CHEAP).cost(), Cost::default(), "the cost is the one that new hashes have");
    assert!(!Hash::dummy(CHEAP).matches(b"", &mut Memory::default()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hash_concurrency_and_queue_are_limited() {
    static RUNNING: AtomicUsize = AtomicUsize::new(0);
    static MOST: AtomicUsize = AtomicUsize::new(0);
    let passwords = Passwords::new(CHEAP);
    // No hash starts before the queue is full, however slowly the tasks are spawned.
    let held = passwords.running.acquire_many(CONCURRENT_MAX as u32).await.expect("the permits");
    let mut tasks = JoinSet::new();
    for number in 0..CONCURRENT_MAX + WAITING_MAX + 10 {
        let bot = Party::Address(Ipv4Addr::from(number as u32).into());
        let passwords = passwords.clone();
        tasks.spawn(async move {
            let work = |_: &mut Memory| {
                MOST.fetch_max(RUNNING.fetch_add(1, Ordering::SeqCst) + 1, Ordering::SeqCst);
                std::thread::sleep(Duration::from_millis(5));
                RUNNING.fetch_sub(1, Ordering::SeqCst);
            };
            passwords.run(bot, work).await.map_err(|error| error.name())
        });
    }
    for _ in 0..10 {
        let ended = tokio::time::timeout(Duration::from_secs(20), tasks.join_next()).await.expect("a rejection");
        assert_eq!(ended.expect("a task").expect("no panic"), Err(Name::NotEnoughResources));
    }
    drop(held);
    assert_eq!(tasks.join_all().await, [Ok(()); CONCURRENT_MAX + WAITING_MAX]);
    assert_eq!(MOST.load(Ordering::SeqCst), CONCURRENT_MAX);
}

/// Regression: one address could fill the queue and block all other logins.
#[tokio::test]
async fn one_address_cannot_fill_the_queue() {
    let passwords = Passwords::new(CHEAP);
    let slow = |who| {
        let passwords = passwords.clone();
        async move { passwords.run(who, |_: &mut Memory| std::thread::sleep(Duration::from_millis(1))).await }
    };
    // The flood goes first, because tasks on one thread run in spawn order.
    let flood: Vec<_> = (0..CONCURRENT_MAX + WAITING_MAX).map(|_| tokio::spawn(slow(BOT))).collect();
    tokio::task::yield_now().await;
    let other = Party::Address(Ipv4Addr::from(7).into());
    assert!(slow(other).await.is_ok() && slow(Party::Operator).await.is_ok());
    let mut refused = Vec::new();
    for login in flood {
        if let Err(error) = login.await.expect("no panic") {
            refused.push(error.name());
        }
    }
    assert!(refused.len() > WAITING_MAX / 4, "{}", refused.len());
    assert!(refused.iter().all(|name| *name == Name::RateLimitExceeded));
}

#[test]
fn app_password_has_80_bits_in_four_groups() {
    assert_eq!(app_password([0, 0]), "aaaa-aaaa-aaaa-aaaa");
    assert_eq!(app_password([u64::MAX, u64::MAX]), "7777-7777-7777-7777");
    assert_eq!(app_password([0, 1]), "baaa-aaaa-aaaa-aaaa");
    assert_eq!(app_password([1 << 15, 0]), "aaaa-aaaa-aaaa-aaaq", "the eightieth bit counts");
    assert!(is_app_password("abcd-efgh-2345-67zz"));
    for other in [
        "",
        "abcd-efgh-2345-67z",
        "abcd-efgh-2345-67zzz",
        "ABCD-efgh-2345-67zz",
        "abcd-efgh-2345-189z",
        "abcdeefgh-2345-67zz",
    ] {
        assert!(!is_app_password(other), "{other}");
    }
}

#[test]
fn app_password_digest_is_salted_and_verifies() {
    let keep = |salt| keep_app_password("abcd-efgh-2345-67zz", [salt; 16], true, Micros(7));
    assert!(verify_app_password("abcd-efgh-2345-67zz", &keep(1)));
    assert!(!verify_app_password("abcd-efgh-2345-67zy", &keep(1)));
    assert_ne!(keep(1).digest, keep(2).digest);
    assert!(keep(1).privileged && keep(1).created == Micros(7));
}
