//! Work that `--files` avoids.

use super::{chunks, noise, tree, write};
use crate::capture::directories::confirm;
use crate::capture::place::{Kind, Place};
use std::fs::File;
use std::time::{Duration, UNIX_EPOCH};

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_change_of_a_time_holds_no_response_and_is_stored_later() {
    let mut place = Place::new(Kind::Server);
    write(&place, "data/.lock", "");
    write(&place, "data/photo", noise(1, 100_000));
    let gated = place.gated("URL data/ --files");
    confirm(&gated);
    place.set_down(true);
    File::open(place.path("data/photo")).unwrap().set_modified(UNIX_EPOCH).unwrap();
    for second in 0..20 {
        File::create(place.path("data/.lock")).unwrap().set_modified(UNIX_EPOCH + Duration::from_secs(second)).unwrap();
        confirm(&gated);
    }
    place.set_down(false);
    place.run("db push data").ok();
    place.run("db restore URL copy/").ok();
    assert_eq!(tree(&place.path("copy")), tree(&place.path("data")));
    for (number, contents) in ["locked", ""].into_iter().enumerate() {
        write(&place, "data/.lock", contents);
        confirm(&gated);
        place.run(&format!("db restore URL {number}/")).ok();
        assert_eq!(tree(&place.path(&number.to_string())), tree(&place.path("data")));
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_bucket_inside_the_directory_is_left_out() {
    let place = Place::new(Kind::Folder);
    write(&place, "replica/photo", noise(1, 1_000));
    place.run("protect URL replica/ --files -- true").ok();
    place.run("db verify replica").ok();
    assert_eq!(place.run("db status URL --json").json()["files"]["paths"], 1);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn text_is_stored_compressed_and_once() {
    let place = Place::new(Kind::Folder);
    let text = String::from_iter((0..100_000).map(|line| (line % 500).to_string()));
    for name in ["data/a", "data/b"] {
        write(&place, name, &text);
        place.run("protect URL data/ --files -- true").ok();
    }
    let [chunk] = &chunks(&place)[..] else { panic!("one chunk") };
    assert!(chunk.metadata().unwrap().len() < text.len() as u64 / 10);
    place.run("db restore URL copy/").ok();
    assert_eq!(tree(&place.path("copy")), tree(&place.path("data")));
}
