//! Compares what `if_lost` predicts for each kind of spool with what the loss of a node does, with and without a majority.

use super::replication::{PAIRS, Spool, parallel};
use super::{Api, string};
use crate::fixture::{folder, wait_for};
use crate::lab::Lab;
use serde_json::{Value, json};

const ADD_WITNESS: &str = "highwater cluster join --witness";

/// The entry of each spool in a node's `if_lost`, or null.
fn predictions(lab: &Lab, node: u64, spools: &[Spool]) -> Vec<Value> {
    lab.healthy();
    let status = Api::new(lab.url(1)).get("admin/cluster");
    let losses = status["nodes"][node as usize - 1]["if_lost"].as_array().expect("a list");
    let find = |spool: &Spool| losses.iter().find(|loss| loss["scope"] == format!("spool {}", spool.name)).cloned();
    spools.iter().map(|spool| find(spool).unwrap_or_default()).collect()
}

/// Node 2 has the primary of one spool of each kind, and a copy of another.
fn lose_a_node(data_nodes: usize, witnesses: usize) {
    let folder = folder();
    let size = ["--nodes", &data_nodes.to_string(), "--witnesses", &witnesses.to_string()];
    let lab = Lab::with(folder.path(), &size, &["--groups", "1", "--pds-enabled", "false"]);
    let api = Api::new(lab.url(1));
    let pairs = PAIRS.into_iter().filter(|(replicas, _)| *replicas <= data_nodes);
    let cases = Vec::from_iter(pairs.flat_map(|pair| [(pair, [2, 1, 3, 4, 5]), (pair, [1, 2, 3, 4, 5])]));
    let spools = parallel(&cases, |(pair, nodes)| Spool::new(&api, *pair, nodes));
    let predicted = predictions(&lab, 2, &spools);
    assert!(!lab.run(1, &["cluster", "status"]).ok().contains("witness_needed"));
    parallel(&spools, |spool| spool.confirmed(&spool.send("last", 30)));
    lab.act("kill", 2);

    parallel(cases.iter().zip(&spools).zip(&predicted), |((((replicas, sync), nodes), spool), loss)| {
        let (name, lost_primary) = (&spool.name, nodes[0] == 2);
        if (*replicas, lost_primary) == (1, true) {
            spool.until(|status| status["state"] == "waiting_for_copies");
            api.call(&format!("POST queues/{name}/messages"), json!({"body": "never"})).fails(503, "no_primary");
            return assert_eq!((&loss["effect"], &loss["stops_writes"]), (&json!("data_lost"), &json!(true)));
        }
        spool.until(|status| status["state"] == "serving" && status["haveCopies"] == (replicas - 1).max(1));
        assert_eq!(api.receive(name)["body"], "first", "{name}");
        let may_have_lost = spool.reports_loss();
        assert_eq!(may_have_lost, lost_primary && *sync == 0, "{name}");
        assert_eq!(may_have_lost, loss["effect"] == "recent_writes_lost", "{name}: {loss}");
        assert!(may_have_lost || spool.bodies() == ["first", "last"], "{name}");
        let waits = *replicas > 1 && *replicas < sync + 2;
        if waits {
            spool.send("during", 1).fails(504, "operation_unconfirmed");
        } else {
            spool.confirmed(&spool.send("during", 30));
        }
        assert_eq!([loss["stops_writes"] == true, loss["effect"] == "writes_wait"], [waits; 2], "{name}: {loss}");
        assert_eq!(loss.is_null(), !waits && !may_have_lost, "{name}: {loss}");
    });

    // Regression: `spool create` promised that writes continue, although the next loss would end the majority.
    if data_nodes == 3 {
        let is_critical =
            || api.get("admin/cluster")["nodes"][0]["if_lost"].to_string().contains("control group would");
        wait_for("the prediction", || is_critical().then_some(()));
        let created = lab.run(1, &["spool", "create", "new", "--replicas", "2", "--sync", "0"]);
        assert!(!created.stderr.contains("If a node is lost, writes continue"), "{}", created.stderr);
        created.fails(0, &["cannot lose another node"]);
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn loss_is_as_predicted_on_two_nodes_with_a_witness() {
    lose_a_node(2, 1);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn loss_is_as_predicted_on_three_nodes() {
    lose_a_node(3, 0);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn loss_is_as_predicted_on_five_nodes() {
    lose_a_node(5, 0);
}

/// Regression: `if_lost` promised that writes continue, and the 503 said that a running primary did not exist.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn two_nodes_say_beforehand_that_they_need_a_witness() {
    let folder = folder();
    let lab = Lab::with(folder.path(), &["--nodes", "2"], &["--groups", "1", "--pds-enabled", "false"]);
    let api = Api::new(lab.url(1));
    let spools = parallel([(2, 0), (2, 1)], |pair| Spool::new(&api, pair, &[1, 2]));
    for loss in [1, 2].into_iter().flat_map(|node| predictions(&lab, node, &spools)) {
        assert!(loss["stops_writes"] == true && string(&loss["message"]).contains(ADD_WITNESS), "{loss}");
    }
    let created = lab.run(1, &["spool", "create", "new", "--replicas", "2", "--sync", "0"]);
    assert!(!created.stderr.contains("If a node is lost, writes continue"), "{}", created.stderr);
    created.fails(0, &["This cluster has", ADD_WITNESS]);
    assert!(lab.run(1, &["cluster", "status"]).ok().contains(ADD_WITNESS));
    wait_for("only notices", || (lab.run(1, &["status"]).status == 0).then_some(()));

    lab.act("kill", 2);
    parallel(&spools, |spool| {
        spool.until(|status| status["primary"].is_null());
        let requests = [
            (format!("POST queues/{}/messages", spool.name), json!({"body": "never"})),
            (format!("PUT queues/{}", spool.name), json!({})),
            (format!("DELETE queues/{}", spool.name), json!({})),
        ];
        parallel(requests, |(line, body)| {
            let problem = api.call(&line, body).is(503);
            assert_eq!([&problem["code"], &problem["title"]], ["no_primary", "no majority"], "{line}");
            let detail = string(&problem["detail"]);
            assert!(detail.contains("majority") && detail.contains("receiveWithoutMajority"), "{problem}");
        });
        lab.run(1, &["spool", "show", &spool.name]).fails(0, &["cannot reach a majority", "receiveWithoutMajority"]);
    });
}
