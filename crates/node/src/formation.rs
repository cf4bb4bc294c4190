//! Takes a node from an empty or single data directory to a declared cluster. `highwater_cluster::formation` decides;
//! this module queries the peers and writes the directory.

pub use highwater_peer::address;
pub use highwater_peer::formation::Credentials;

use crate::api::config::Config;
use crate::data_dir::cluster_file::ClusterFile;
use crate::data_dir::member::{self, Invitation, Member};
use crate::data_dir::{OpenError, forming};
use crate::open;
use highwater_base::{Lock as _, Random, wire};
use highwater_cluster::formation::{Declaration, Presence, Responses, Stage, Wait};
use highwater_disk::Disk;
use highwater_peer::formation::Responder;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex};

/// A request between nodes that have the same secret file.
#[derive(Serialize, Deserialize)]
pub enum Request {
    /// The response is a [`Presence`].
    Presence,
    /// The response is a `Result<Admission, String>`.
    Admit(Declaration),
}

/// What the control leader gives a newcomer. The fields are those of an [`Invitation`], whose encoding needs JSON.
#[derive(Serialize, Deserialize)]
pub struct Admission {
    cluster_id: String,
    node: u64,
    groups: u32,
    member: Member,
    accepted_secrets: Vec<[u8; 32]>,
    is_forming: bool,
}

impl Admission {
    /// `is_forming` says whether the cluster is new, and still lacks replicas.
    #[must_use]
    pub fn new(invitation: Invitation, is_forming: bool) -> Self {
        let Invitation { cluster_id, node, groups, member, accepted_secrets } = invitation;
        Self { cluster_id, node, groups, member, accepted_secrets, is_forming }
    }

    /// Makes an empty directory the new member's. After an interruption it is still empty.
    /// # Errors
    /// As [`open::join`].
    pub fn store(self, disk: &dyn Disk, data: &Path, listen: &str, has_pds: bool) -> Result<(), OpenError> {
        let Self { cluster_id, node, groups, member, accepted_secrets, is_forming } = self;
        reset(disk, data, is_forming)?;
        // Without a PDS, a marker for its loss would only fail the backups.
        let has_lost_pds = has_pds && member.pds_node == node;
        let member = Member { listen: listen.to_owned(), ..member };
        open::store_invitation(
            disk,
            data,
            Invitation { cluster_id, node, groups, member, accepted_secrets },
            has_lost_pds,
        )
    }
}

/// What a data directory holds.
/// # Errors
/// If it cannot be read, or has files that a node did not write.
pub fn stored_stage(disk: &dyn Disk, data: &Path) -> Result<Stage, OpenError> {
    let ClusterFile { cluster_id, .. } = match ClusterFile::read(disk, data)? {
        Some(file) => file,
        None => match open::check_joinable(disk, data) {
            Ok(()) => return Ok(Stage::Empty),
            // `cluster replace` may have written the file since the first read.
            Err(error) => ClusterFile::read(disk, data)?.ok_or(error)?,
        },
    };
    let is_member = disk.exists(&data.join(member::NAME)).map_err(failed(data))?;
    Ok(if is_member { Stage::Member { cluster_id, leads: false } } else { Stage::Single })
}

/// Gives an empty directory a new cluster ID.
/// # Errors
/// If it is not empty or cannot be written.
pub fn create(config: &Config, disk: &dyn Disk, random: &mut dyn Random) -> Result<(), OpenError> {
    reset(disk, &config.data, true)?;
    open::initialize(config, disk, random).map(drop)
}

/// Removes what an interrupted join has left in an empty directory, and sets the marker.
fn reset(disk: &dyn Disk, data: &Path, is_forming: bool) -> Result<(), OpenError> {
    open::check_joinable(disk, data)?;
    for name in disk.list(data).map_err(failed(data))? {
        if name.starts_with(member::NAME) || name == member::NAME_PDS_LOST {
            disk.remove(&data.join(name)).map_err(failed(data))?;
        }
    }
    forming::set(disk, data, is_forming).map_err(failed(data))
}

fn failed(data: &Path) -> impl FnOnce(io::Error) -> OpenError {
    |error| OpenError::Io { path: data.to_owned(), error }
}

/// A node's settings for a declared cluster.
#[derive(Clone)]
pub struct Declared {
    /// The addresses.
    pub declaration: Declaration,
    /// What the secret file gives.
    pub credentials: Credentials,
    /// The address that the peer listener binds.
    pub listen: String,
}

impl Declared {
    /// Queries one peer. Blocks.
    /// # Errors
    /// As [`Credentials::call`].
    pub fn query(&self, peer: &str) -> io::Result<Presence> {
        self.call(peer, &Request::Presence)
    }

    fn call<R: DeserializeOwned>(&self, peer: &str, request: &Request) -> io::Result<R> {
        wire::decode(&self.credentials.call(peer, &wire::encode(&[], request))?).map_err(io::Error::other)
    }
}

/// A node that is not a member yet. It responds to queries until it is dropped.
pub struct Candidate<'a> {
    declared: &'a Declared,
    stage: Arc<Mutex<Stage>>,
    /// The peers that had another secret file in the last round.
    other_secrets: Mutex<BTreeSet<String>>,
    _responder: Responder,
}

impl<'a> Candidate<'a> {
    /// Opens the peer port.
    /// # Errors
    /// If that fails.
    pub fn start(declared: &'a Declared, stage: Stage) -> io::Result<Self> {
        let stage = Arc::new(Mutex::new(stage));
        let (shared, declaration) = (Arc::clone(&stage), declared.declaration.clone());
        let respond = move |request: &[u8]| {
            let Request::Presence = wire::decode(request).ok()? else { return None };
            let stage = shared.locked().clone();
            Some(wire::encode(&[], &Presence { declaration: declaration.clone(), stage }))
        };
        let _responder = Responder::start(address::bind(&declared.listen)?, declared.credentials.clone(), respond)?;
        Ok(Self { declared, stage, other_secrets: Mutex::default(), _responder })
    }

    /// Responds with `stage` from now on, and then queries all other peers. Blocks.
    #[must_use]
    pub fn round(&self, stage: Stage) -> Responses {
        *self.stage.locked() = stage;
        let declared = self.declared;
        let query = |peer: &String| (peer.clone(), declared.query(peer));
        let results: Vec<_> = std::thread::scope(|scope| {
            let threads = Vec::from_iter(declared.declaration.others().map(|peer| scope.spawn(move || query(peer))));
            threads.into_iter().filter_map(|thread| thread.join().ok()).collect()
        });
        let is_denied = |error: &io::Error| error.kind() == io::ErrorKind::PermissionDenied;
        let denied = results.iter().filter(|(_, result)| result.as_ref().is_err_and(is_denied));
        *self.other_secrets.locked() = denied.map(|(peer, _)| peer.clone()).collect();
        results.into_iter().map(|(peer, result)| (peer, result.map_err(|error| error.to_string()))).collect()
    }

    /// The message for a wait after the last round. The control leader may be among the peers that did not respond, so
    /// their reasons come before any advice about a lost majority.
    #[must_use]
    pub fn explain(&self, wait: &Wait, responses: &Responses) -> String {
        let Wait::NoLeader(cluster) = wait else { return wait.to_string() };
        let other_secrets = Vec::from_iter(self.other_secrets.locked().clone());
        if !other_secrets.is_empty() {
            return format!(
                "this node is empty, and cannot ask {} for admission, because that has another cluster secret. Give \
                 every node the same `cluster_secret_file`, and restart those where it changed",
                other_secrets.join(" or ")
            );
        }
        let silent =
            responses.iter().filter_map(|(peer, response)| Some(format!("{peer}: {}", response.as_ref().err()?)));
        match Vec::from_iter(silent).join("; ") {
            silent if silent.is_empty() => wait.to_string(),
            silent => format!(
                "this node is empty, and no peer that responds leads cluster {cluster}. Start the others with `peers` \
                 set ({silent}). Only if they are gone for good, see docs/operations/lost-majority.md"
            ),
        }
    }

    /// Requests admission, and responds with [`Stage::Joining`] until the next round. Blocks.
    /// # Errors
    /// Why it was not admitted.
    pub fn request_admission(&self, sponsor: &str) -> Result<Admission, String> {
        *self.stage.locked() = Stage::Joining;
        let request = Request::Admit(self.declared.declaration.clone());
        self.declared.call(sponsor, &request).map_err(|error| format!("{sponsor}: {error}"))?
    }
}
