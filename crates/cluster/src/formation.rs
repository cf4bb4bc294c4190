//! How nodes that were given the same list of peers become one cluster (`docs/internals/cluster.md`).
//!
//! A node that is not a member queries the listed peers in rounds, and [`Declaration::next_step`] decides after each.
//! The control leader decides on a newcomer with [`Sponsor::admit`].

mod admission;

pub use admission::{Refusal, Sponsor};

use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use thiserror::Error;

/// What a node's settings say about its cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Declaration {
    /// This node's peer address.
    pub own: String,
    /// The peer addresses of all nodes.
    pub peers: BTreeSet<String>,
    /// The only cluster that it may belong to.
    pub cluster_id: Option<String>,
}

/// How far a node has come.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stage {
    /// It has no data.
    Empty,
    /// It has no data, and has requested admission, so it may be a member at any moment.
    Joining,
    /// It has a data directory that belongs to no cluster: a new one, a single server's, or a restored one.
    Single,
    /// It belongs to a cluster.
    Member {
        /// The cluster.
        cluster_id: String,
        /// Whether it leads the control group.
        leads: bool,
    },
}

/// A node's response to a query.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Presence {
    /// Its settings.
    pub declaration: Declaration,
    /// Its state.
    pub stage: Stage,
}

/// The response of each other peer in one round, or why there was none.
pub type Responses = BTreeMap<String, Result<Presence, String>>;

/// What a node does next.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Create a data directory, and go on as [`Stage::Single`].
    Create,
    /// Become the first member.
    Init,
    /// Request admission from this peer.
    Join(String),
}

/// Why a node takes no step.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum Wait {
    /// A peer may have data.
    #[error("a cluster is created only when every listed peer responds and is empty. {}", .0.join("; "))]
    Unreachable(Vec<String>),
    /// An address leads to a node that has another.
    #[error("the node at {0} has the peer address {1}. Check the names in `peers`, and each node's `peer_address`")]
    WrongNode(String, String),
    /// The nodes disagree on who must be empty.
    #[error("{0} has another list of peers: {1}. Give every node the same `peers`")]
    OtherList(String, String),
    /// Another node goes first.
    #[error("{0} has yet to create or join the cluster")]
    OtherNode(String),
    /// Two nodes have unrelated data.
    #[error(
        "this node has data that belongs to no cluster, and {0} has data too. Move the data directories that you do not \
         want aside; the empty nodes then copy the rest"
    )]
    BothHaveData(String),
    /// The list spans clusters.
    #[error("the listed peers belong to different clusters: {0}. Correct `peers`, or set `cluster_id`")]
    SeveralClusters(String),
    /// A node expects a cluster that no peer has.
    #[error("`cluster_id` is {0}, so no cluster is created, and no listed peer is a member of that one")]
    ClusterMissing(String),
    /// No peer can admit a node.
    #[error(
        "this node is empty, and no listed peer leads cluster {0}. Start a majority of its members with `peers` set. If \
         their disks are lost or restored, use `highwater cluster recover`; see docs/operations/lost-majority.md"
    )]
    NoLeader(String),
}

impl Declaration {
    /// The peers to query.
    pub fn others(&self) -> impl Iterator<Item = &String> {
        self.peers.iter().filter(|peer| **peer != self.own)
    }

    /// Decides after a round. A node that `has_data` must have responded as [`Stage::Single`] since before the round
    /// began: of two such nodes, at least one then sees the other.
    /// # Errors
    /// Why the node waits for another round.
    pub fn next_step(&self, has_data: bool, responses: &Responses) -> Result<Step, Wait> {
        let mut present = BTreeMap::new();
        let mut unreachable = Vec::new();
        for peer in self.others() {
            match responses.get(peer) {
                Some(Ok(presence)) => drop(present.insert(peer, presence)),
                Some(Err(why)) => unreachable.push(format!("{peer}: {why}")),
                None => unreachable.push(format!("{peer}: no response")),
            }
        }
        if !has_data && let Some(sponsor) = self.find_sponsor(&present)? {
            return Ok(Step::Join(sponsor));
        }
        for (peer, Presence { declaration, stage }) in &present {
            let peer = (*peer).clone();
            if declaration.own != peer {
                return Err(Wait::WrongNode(peer, declaration.own.clone()));
            }
            if has_data && matches!(stage, Stage::Single | Stage::Member { .. }) {
                return Err(Wait::BothHaveData(peer));
            }
            if declaration.peers != self.peers {
                return Err(Wait::OtherList(peer, Vec::from_iter(declaration.peers.clone()).join(",")));
            }
        }
        if !unreachable.is_empty() {
            return Err(Wait::Unreachable(unreachable));
        }
        let mut declarations = present.values().map(|presence| &presence.declaration).chain([self]);
        if !has_data && let Some(id) = declarations.find_map(|declaration| declaration.cluster_id.clone()) {
            return Err(Wait::ClusterMissing(id));
        }
        if let Some((peer, _)) = present.iter().find(|(_, presence)| presence.stage != Stage::Empty) {
            return Err(Wait::OtherNode((*peer).clone()));
        }
        match self.peers.first() {
            _ if has_data => Ok(Step::Init),
            Some(first) if *first != self.own => Err(Wait::OtherNode(first.clone())),
            _ => Ok(Step::Create),
        }
    }

    /// The control leader, if any peer is a member.
    fn find_sponsor(&self, present: &BTreeMap<&String, &Presence>) -> Result<Option<String>, Wait> {
        let mut clusters = BTreeSet::new();
        let mut leader = None;
        for (peer, presence) in present {
            if let Stage::Member { cluster_id, leads } = &presence.stage
                && self.cluster_id.as_ref().is_none_or(|expected| expected == cluster_id)
            {
                clusters.insert(cluster_id.as_str());
                leader = leader.or(leads.then(|| (*peer).clone()));
            }
        }
        match Vec::from_iter(clusters)[..] {
            [id] if leader.is_none() => Err(Wait::NoLeader(id.to_owned())),
            [] | [_] => Ok(leader),
            ref several => Err(Wait::SeveralClusters(several.join(", "))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn declaration(own: &str) -> Declaration {
        Declaration { own: own.to_owned(), peers: ["a", "b", "c"].map(String::from).into(), cluster_id: None }
    }

    fn member(id: &str, leads: bool) -> Stage {
        Stage::Member { cluster_id: id.to_owned(), leads }
    }

    fn responses(own: &Declaration, stages: [Option<Stage>; 2]) -> Responses {
        let response = |peer: &str, stage| Presence { declaration: declaration(peer), stage };
        own.others().zip(stages).filter_map(|(peer, stage)| Some((peer.clone(), Ok(response(peer, stage?))))).collect()
    }

    #[test]
    fn cluster_begins_only_if_all_others_are_empty() {
        let known = [Stage::Empty, Stage::Joining, Stage::Single, member("x", false), member("x", true)];
        let stages = Vec::from_iter(known.into_iter().map(Some).chain([None]));
        for (own, has_data) in [("a", false), ("a", true), ("b", false), ("b", true)] {
            for pair in stages.iter().flat_map(|one| stages.iter().map(|two| [one.clone(), two.clone()])) {
                let are_empty = pair.iter().all(|stage| *stage == Some(Stage::Empty));
                let has_leader = pair.contains(&Some(member("x", true)));
                let step = declaration(own).next_step(has_data, &responses(&declaration(own), pair));
                assert_eq!(step == Ok(Step::Create), are_empty && !has_data && own == "a");
                assert_eq!(step == Ok(Step::Init), are_empty && has_data);
                assert_eq!(matches!(step, Ok(Step::Join(_))), has_leader && !has_data);
            }
        }
    }

    #[test]
    fn cluster_id_prevents_creation_and_chooses_between_clusters() {
        let pinned = Declaration { cluster_id: Some("y".to_owned()), ..declaration("a") };
        let empty = responses(&pinned, [Some(Stage::Empty), Some(Stage::Empty)]);
        assert_eq!(pinned.next_step(false, &empty), Err(Wait::ClusterMissing("y".to_owned())));
        let two = responses(&pinned, [Some(member("x", true)), Some(member("y", true))]);
        assert_eq!(pinned.next_step(false, &two), Ok(Step::Join("c".to_owned())));
        assert_eq!(declaration("a").next_step(false, &two), Err(Wait::SeveralClusters("x, y".to_owned())));
    }

    #[test]
    fn two_names_of_one_node_are_not_two_empty_peers() {
        let own = declaration("a");
        let mut round = responses(&own, [Some(Stage::Empty), None]);
        round.insert("c".to_owned(), round["b"].clone());
        assert_eq!(own.next_step(false, &round), Err(Wait::WrongNode("c".to_owned(), "b".to_owned())));
    }
}
