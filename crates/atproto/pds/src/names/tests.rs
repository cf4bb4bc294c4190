//! Tests of DID and handle allocation. The *zone* is the domain that accounts are named under.

use super::*;
use highwater_base::Random as _;
use highwater_base::random::SplitMix;
use std::cell::RefCell;
use std::collections::BTreeSet;

fn zone(text: &str) -> Zone {
    text.parse().expect("a zone")
}

#[test]
fn zone_is_a_domain_or_localhost_with_a_port() {
    for text in ["pds.example", "a-b.c1.example", "localhost:2583", "x1.y2"] {
        assert_eq!(zone(text).to_string(), text);
    }
    for text in [
        "",
        "example",
        "localhost",
        "localhost:0",
        "localhost:65536",
        "localhost:",
        "pds.example:443",
        "PDS.example",
        "pds..example",
        ".example",
        "example.",
        "-a.example",
        "a-.example",
        "a_b.example",
        "pds.1",
        "127.0.0.1",
        "pds.example/",
        &format!("{}.example", "a".repeat(64)),
        &vec!["a"; 100].join("."),
    ] {
        assert!(text.parse::<Zone>().is_err(), "{text:?}");
    }
    assert_eq!(zone("pds.example").endpoint(), "https://pds.example");
    assert_eq!(zone("localhost:2583").endpoint(), "http://localhost:2583");
}

#[test]
fn host_maps_to_did_and_handle() {
    let zone = zone("pds.example");
    let did = |host| zone.did_at(host).map(|did| did.to_string());
    assert_eq!(did("7f3a9c0011.pds.example").as_deref(), Some("did:web:7f3a9c0011.pds.example"));
    assert_eq!(did("7F3A9C0011.PDS.Example:443").as_deref(), Some("did:web:7f3a9c0011.pds.example"));
    for host in ["pds.example", "a.b.pds.example", "x.other.example", ".pds.example", "xpds.example", ""] {
        assert_eq!(zone.did_at(host), None, "{host}");
        assert_eq!(zone.handle_at(host), None, "{host}");
    }
    assert_eq!(
        zone.handle_at("amber-fox.pds.example").map(|handle| handle.to_string()).as_deref(),
        Some("amber-fox.pds.example")
    );
    // On localhost the port is part of the DID, and the zone itself can be an account.
    let local = self::zone("localhost:2583");
    assert_eq!(local.did_at("localhost:2583").map(|did| did.to_string()).as_deref(), Some("did:web:localhost%3A2583"));
    assert_eq!(local.did_at("localhost:2583"), local.did_alone());
    assert_eq!(
        local.did_at("abc.localhost").map(|did| did.to_string()).as_deref(),
        Some("did:web:abc.localhost%3A2583")
    );
    assert_eq!(zone.did_alone(), None);
}

#[test]
fn words_are_short_sorted_and_unique() {
    for list in [words::ADJECTIVES, words::NOUNS] {
        assert!(list.len() >= 180);
        assert!(list.is_sorted() && list.windows(2).all(|pair| pair[0] != pair[1]), "in order, each once");
        assert!(
            list.iter().all(|word| (2..=8).contains(&word.len()) && word.bytes().all(|byte| byte.is_ascii_lowercase()))
        );
    }
}

/// Allocates names and remembers them, as the server does.
struct NameAllocator(RefCell<BTreeSet<String>>);

impl NameAllocator {
    fn allocate(&self, zone: &Zone, handle: Option<&str>, random: impl FnMut() -> u64) -> Result<Names, NameError> {
        let names = zone.give(handle, |name| self.0.borrow().contains(name), random)?;
        for name in [names.did.as_str(), names.handle.as_str()] {
            assert!(self.0.borrow_mut().insert(name.to_owned()), "{name} was given twice");
        }
        Ok(names)
    }
}

#[test]
fn names_are_never_reused() {
    let (zone, allocator, mut random) = (zone("pds.example"), NameAllocator(RefCell::default()), SplitMix::new(4));
    for _ in 0..2_000 {
        let names = allocator.allocate(&zone, None, || random.next_u64()).expect("names remain");
        assert_eq!(zone.did_at(names.did.as_str().trim_start_matches("did:web:")), Some(names.did.clone()));
        let label = names.handle.as_str().strip_suffix(".pds.example").expect("in the zone");
        assert!((2..=3).contains(&label.split('-').count()), "{label}");
    }
    // Request a handle twice, then one that matches another account's DID.
    allocator.allocate(&zone, Some("my-bot.pds.example"), || random.next_u64()).expect("free");
    let taken = allocator.allocate(&zone, Some("my-bot.pds.example"), || random.next_u64());
    assert_eq!(taken, Err(NameError::Taken("my-bot.pds.example".to_owned())));
    let host =
        allocator.0.borrow().iter().find_map(|name| name.strip_prefix("did:web:").map(str::to_owned)).expect("one");
    assert_eq!(allocator.allocate(&zone, Some(&host), || random.next_u64()), Err(NameError::Taken(host)));
    for handle in ["my.bot.pds.example", "bot.example", "pds.example", "-bot.pds.example", "Bot.pds.example", "bot"] {
        assert!(matches!(allocator.allocate(&zone, Some(handle), || 0), Err(NameError::Handle { .. })), "{handle}");
    }
}

/// After repeated collisions a third word is added. Eventually allocation fails instead of looping.
#[test]
fn colliding_names_are_regenerated() {
    let (zone, allocator) = (zone("pds.example"), NameAllocator(RefCell::default()));
    let first = allocator.allocate(&zone, None, || 7).expect("free");
    assert_eq!(allocator.allocate(&zone, None, || 7), Err(NameError::Exhausted), "its label is generated repeatedly");
    let mut draws = 0u64;
    let next = allocator.allocate(&zone, None, || {
        draws += 1;
        // The handle's words stay the same; the label, drawn last, does not.
        if draws <= 2 * ATTEMPTS_MAX as u64 + 3 { 7 } else { draws << 40 }
    });
    let next = next.expect("a three-word handle should be free");
    assert_eq!(next.handle.as_str().split('-').count(), first.handle.as_str().split('-').count() + 1);
}

/// Release 0.1.0 put the port into the DIDs of localhost accounts.
#[test]
fn only_a_did_with_a_port_binds_a_localhost_zone_to_it() {
    let local = zone("localhost:2583");
    let new = local.give(None, |_| false, || 7).expect("names").did;
    assert_eq!(new.as_str(), "did:web:0000000000.localhost");
    let old = local.did_at("0000000000.localhost").expect("in the zone");
    assert_eq!(local.give(None, |name| name == old.as_str(), || 7), Err(NameError::Exhausted));
    for (other, needs_of_new, needs_of_old) in [
        ("localhost:2583", None, None),
        ("localhost:1", None, Some("localhost:2583")),
        ("pds.example", Some("localhost:PORT"), Some("localhost:2583")),
    ] {
        assert_eq!(zone(other).conflict_with(&new).as_deref(), needs_of_new, "{other}");
        assert_eq!(zone(other).conflict_with(&old).as_deref(), needs_of_old, "{other}");
    }
}
