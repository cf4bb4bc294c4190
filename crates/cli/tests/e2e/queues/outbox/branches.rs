//! Tests the outbox in branches and copies of a database, which inherit rows that they must not send again.

use super::{Shop, drained, jobs, order};
use crate::content::stock_write;
use crate::fixture::{ProcessOutput, highwater, text};
use crate::session::Session;
use std::path::PathBuf;

fn restore(shop: &Shop, path: &str, name: &str) -> PathBuf {
    let file = shop.folder.path().join(name);
    highwater(["db", "restore", &shop.server.url(path), text(&file)]).ok();
    file
}

fn branch(shop: &Shop, source: &str, new: &str) {
    highwater(["db", "branch", &shop.server.url(source), &shop.server.url(new)]).ok();
}

/// Restores the database as if on a new machine, inserts an order there, and exits.
fn order_on(shop: &Shop, path: &str, name: &str) {
    let file = restore(shop, path, &format!("{name}.db"));
    let mut session = Session::on(&file);
    order(&mut session, "jobs", name);
    session.synced(&file);
    session.finish();
}

fn warnings(ran: &ProcessOutput) -> &str {
    ran.ok();
    &ran.stderr
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn enabling_sends_a_branchs_own_rows_from_any_machine_and_reports_the_inherited() {
    let (shop, mut session) = Shop::start();
    order(&mut session, "jobs", "live");
    drained(&mut session, &shop.file);
    branch(&shop, "shops/one", "previews/parent");
    order_on(&shop, "previews/parent", "parent");
    branch(&shop, "previews/parent", "previews/child");
    order_on(&shop, "previews/child", "child");
    assert_eq!(jobs(&shop.api, "jobs"), ["live"]);

    let file = restore(&shop, "previews/child", "redeployed.db");
    let mut redeployed = Session::on(&file);
    redeployed.all(&["SELECT highwater_enable_outbox()"]);
    order(&mut redeployed, "jobs", "enabled");
    drained(&mut redeployed, &file);
    assert_eq!(jobs(&shop.api, "jobs"), ["live", "child", "enabled"]);
    let notices = redeployed.value("SELECT highwater_notices(0)").to_string();
    assert!(notices.contains("deleted 2 inherited row(s)"), "{notices}");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn copies_of_a_database_with_an_outbox_get_a_warning_whose_advice_works() {
    let (shop, _session) = Shop::start();
    branch(&shop, "shops/one", "previews/one");
    order_on(&shop, "previews/one", "preview");

    let copy = shop.folder.path().join("copy.db");
    let restored = highwater(["db", "restore", "--detached", &shop.server.url("previews/one"), text(&copy)]);
    assert!(warnings(&restored).contains("DELETE FROM highwater_outbox"));
    stock_write(&copy, "DELETE FROM highwater_outbox");
    let bound = highwater(["db", "bind", text(&copy), &shop.server.url("shops/two")]);
    assert!(warnings(&bound).contains("restored from a backup"));
    let mut session = Session::on(&copy);
    order(&mut session, "jobs", "new");
    drained(&mut session, &copy);
    assert_eq!(jobs(&shop.api, "jobs"), ["new"]);

    let plain = shop.folder.path().join("plain.db");
    stock_write(&plain, "CREATE TABLE t (n)");
    let bound = highwater(["db", "bind", text(&plain), &shop.server.url("shops/three")]);
    assert!(!warnings(&bound).contains("outbox"));
}
