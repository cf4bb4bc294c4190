//! The settings of a declared cluster, and the first admin key.

use super::listeners::list;
use super::{Key, Settings};
use anyhow::{Context as _, Result, anyhow, ensure};
use highwater_cluster::topology::{NODES_MAX, Node, check_node};
use highwater_control::Credential;
use highwater_node::formation::{Credentials, address};
use std::collections::BTreeSet;
use std::io::Read as _;

const SECRET_BYTES_MIN: usize = 32;
const FILE_BYTES_MAX: usize = 1 << 20;

pub const KEYS: [Key; 5] = [
    Key {
        name: "peers",
        default: "",
        help: "Comma-separated peer addresses of all nodes, which then form a cluster; the default port is 4439",
    },
    Key {
        name: "cluster_secret_file",
        default: "",
        help: "File of at least 32 random bytes, the same on all peers; a node that has it can join the cluster",
    },
    Key {
        name: "peer_address",
        default: "",
        help: "This node's entry in peers; by default, the one that resolves to this machine",
    },
    Key {
        name: "peer_listen",
        default: "",
        help: "Listen address for peers; by default the peer address, or all interfaces if that is a name",
    },
    Key {
        name: "admin_key_file",
        default: "",
        help: "File with a key from `highwater key generate`, which becomes an admin key if there have been no keys",
    },
];

/// The settings of a declared cluster.
pub struct ClusterSettings {
    pub(crate) peers: BTreeSet<String>,
    pub(crate) own: Option<String>,
    pub(crate) listen: Option<String>,
    pub(crate) credentials: Credentials,
}

impl Settings {
    pub(crate) fn has_peers(&self) -> bool {
        list(self.text("peers")).next().is_some()
    }

    /// The declared cluster, if `peers` is set.
    ///
    /// # Errors
    /// If an address or the secret file is invalid.
    pub fn cluster(&self) -> Result<Option<ClusterSettings>> {
        if !self.has_peers() {
            for name in ["cluster_secret_file", "peer_address", "peer_listen"] {
                ensure!(self.text(name).is_empty(), "{name} is set without peers; list every node in peers");
            }
            return Ok(None);
        }
        let mut peers = BTreeSet::new();
        for text in list(self.text("peers")) {
            let peer_address = address::parse(text).map_err(|why| anyhow!("peers: {text:?}: {why}"))?;
            let node = Node { peer_address, ..Node::default() };
            check_node(&node).with_context(|| format!("peers: {text:?}"))?;
            ensure!(peers.insert(node.peer_address), "peers lists {text} twice");
        }
        ensure!(peers.len() <= NODES_MAX, "peers lists {} nodes, and a cluster has at most {NODES_MAX}", peers.len());
        let own = self.address("peer_address", address::parse)?;
        if let Some(own) = &own {
            ensure!(peers.contains(own), "peer_address = {own} is not in peers; list every node, this one included");
        }
        let advice = "Create one with `head -c 32 /dev/urandom > FILE`, and copy it to every node";
        let secret = self.file("cluster_secret_file")?.unwrap_or_default();
        ensure!(secret.len() >= SECRET_BYTES_MIN, "peers needs a cluster_secret_file of at least 32 bytes. {advice}");
        // Editors and secret stores add or drop a final newline.
        let credentials = Credentials::new(secret.trim_ascii_end())?;
        Ok(Some(ClusterSettings {
            peers,
            own,
            listen: self.address("peer_listen", address::parse_listen)?,
            credentials,
        }))
    }

    /// The first admin key, if one is set.
    ///
    /// # Errors
    /// If its file holds no key.
    pub fn admin_key(&self) -> Result<Option<Credential>> {
        let Some(bytes) = self.file("admin_key_file")? else { return Ok(None) };
        let key = highwater_base::text::decode(bytes).ok().and_then(|text| Credential::parse(text.trim()));
        key.map(Some).context("admin_key_file holds no API key. Create one with `highwater key generate > FILE`")
    }

    fn address(&self, name: &str, parse: fn(&str) -> Result<String, &'static str>) -> Result<Option<String>> {
        let text = self.text(name);
        (!text.is_empty()).then(|| parse(text).map_err(|why| anyhow!("{name} = {text:?}: {why}"))).transpose()
    }

    fn file(&self, name: &str) -> Result<Option<Vec<u8>>> {
        let path = self.text(name);
        if path.is_empty() {
            return Ok(None);
        }
        let mut bytes = Vec::new();
        let read =
            std::fs::File::open(path).and_then(|file| file.take(FILE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes));
        // The error must not print a key that was given in place of its path.
        ensure!(
            read.is_ok() || !path.starts_with("hw_"),
            "{name} is an API key, but must be the path of a file that holds it"
        );
        read.with_context(|| format!("{name} = {path} cannot be read"))?;
        ensure!(bytes.len() <= FILE_BYTES_MAX, "{name} = {path} is larger than 1 MiB");
        Ok(Some(bytes))
    }
}
