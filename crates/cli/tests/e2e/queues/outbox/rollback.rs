//! What `highwater db rollback` does to jobs.

use super::proxy::Link;
use super::{Shop, drained, jobs, order};
use crate::fixture::{highwater, wait_for};
use crate::session::Session;

#[test]
#[first_tier(JobsFollowTransactions)]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn rollback_sends_no_job_twice_and_drops_the_unsent_jobs_of_undone_commits() {
    let (shop, mut session) = Shop::start();
    order(&mut session, "jobs", "sent");
    drained(&mut session, &shop.file);
    order(&mut session, "later", "held, and kept");
    session.synced(&shop.file);
    let target = highwater(["db", "list", "--json", &shop.url]).json()["databases"][0]["last"]["commit"].to_string();
    order(&mut session, "jobs", "sent, and undone");
    wait_for("the second job", || (jobs(&shop.api, "jobs").len() == 2).then_some(()));
    shop.proxy.set_queues(Link::Cut);
    order(&mut session, "jobs", "unsent, and undone");
    session.synced(&shop.file);
    session.kill();
    shop.proxy.set_queues(Link::Up);

    let rolled_back = highwater(["db", "rollback", &shop.url, "--commit", &target, "--yes"]);
    rolled_back.ok();
    assert!(rolled_back.stderr.contains("are not sent again"), "{}", rolled_back.stderr);
    shop.api.retried("PUT queues/later", "{}").is(201);
    // A new machine has no record of what was sent. Its first row reuses the ID of an undone one.
    let file = shop.restore("next.db");
    let mut next = Session::on(&file);
    order(&mut next, "jobs", "new");
    drained(&mut next, &file);
    assert_eq!(jobs(&shop.api, "jobs"), ["sent", "sent, and undone", "new"]);
    assert_eq!(jobs(&shop.api, "later"), ["held, and kept"]);
}
