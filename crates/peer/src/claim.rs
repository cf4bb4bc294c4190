//! Tells two machines with one node ID apart.
//!
//! Since version 9, each side of a handshake states which process it is, and the accepting side gives its verdict.
//! The [`crate::Receiver`] decides.

use crate::formation::{read_message, write_message};
use highwater_base::wire;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use thiserror::Error;

/// The first protocol version with claims.
pub(crate) const VERSION: u16 = 9;

/// What a process says about itself.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    /// Its random ID.
    pub process: u64,
    /// The peer address of each member as it knows them, its own included.
    pub addresses: BTreeMap<u64, String>,
    /// Whether a member has ever found it to be a copy.
    pub is_copy: bool,
}

/// How far one replica of a member had written its WAL, by that member's own report.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// The partition's number.
    pub partition: u32,
    /// The replica's ID.
    pub replica: u64,
    /// The end of its durable frames.
    pub position: u64,
}

/// Why a node does not count the process that connects to it. The messages are for that process.
#[derive(Debug, Clone, PartialEq, Eq, Error, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Objection {
    /// The node has yet to reach that process at the member's address.
    #[error("it has not reached this node at {0}. Check that the address leads here, and that the port is open")]
    NotReached(String),
    /// The process has an address that the node has not accepted.
    #[error("it expects this node at {0}, and has yet to accept the new address")]
    OtherAddress(String),
    /// The member runs at this address, and is another process.
    #[error("this node is a copy of the member that runs at {0}")]
    Copy(String),
    /// As `OtherAddress`, with what the member had stored there. A process that started with less is a copy.
    #[error("it expects this node at {0}, and has yet to accept the new address")]
    OtherAddressAfter(String, Progress),
}

/// Whether a node counts the process that connects to it.
pub type Verdict = Result<(), Objection>;

pub(crate) fn write(stream: &mut impl Write, value: &impl Serialize) -> io::Result<()> {
    write_message(stream, &wire::encode(&[], value))
}

pub(crate) fn read<T: DeserializeOwned>(stream: &mut impl Read) -> io::Result<T> {
    wire::decode(&read_message(stream)?).map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_9_keeps_its_bytes() {
        let claim = Claim { process: 300, addresses: [(2, "b:1".to_owned())].into(), is_copy: true };
        let objections = [Objection::NotReached, Objection::OtherAddress, Objection::Copy];
        let verdicts = Vec::from_iter(objections.map(|new| Err(new("a:1".to_owned()))).into_iter().chain([Ok(())]));
        let mut bytes = Vec::new();
        write(&mut bytes, &Some(&claim)).expect("written");
        verdicts.iter().for_each(|verdict| write(&mut bytes, verdict).expect("written"));
        assert_eq!(bytes, include_bytes!("../golden/claims-9.bin"));

        let mut source = &bytes[..];
        assert_eq!(read::<Option<Claim>>(&mut source).expect("a claim"), Some(claim));
        for verdict in verdicts {
            assert_eq!(read::<Verdict>(&mut source).expect("a verdict"), verdict);
        }
    }

    #[test]
    fn verdict_with_progress_keeps_its_bytes() {
        let golden = include_bytes!("../golden/progress-9.bin");
        let progress = Progress { partition: 5, replica: 2, position: 300 };
        let verdict: Verdict = Err(Objection::OtherAddressAfter("a:1".to_owned(), progress));
        let mut bytes = Vec::new();
        write(&mut bytes, &verdict).expect("written");
        assert_eq!(bytes, golden);
        assert_eq!(read::<Verdict>(&mut &golden[..]).expect("a verdict"), verdict);
    }
}
