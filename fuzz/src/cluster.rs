//! Fuzz targets for peer messages, cluster metadata, and the logs and checkpoints of spools (queue partitions).

use bytes::Bytes;
use highwater_base::wire;
use highwater_cluster::{Change, Topology, topology};
use highwater_disk::SimDisk;
use highwater_node::data_dir::member::Member;
use highwater_node::shard::Packet;
use highwater_peer::{FrameReader, Hello};
use highwater_queue::{Machine, Record};
use highwater_replica::Message;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::path::Path;

/// Decodes a value, and checks that its encoding is stable.
fn round_trip<T: Serialize + DeserializeOwned>(data: &[u8]) -> Option<T> {
    let encoded = wire::encode(&[], &wire::decode::<T>(data).ok()?);
    let again = wire::decode(&encoded).expect("an encoded value decodes");
    assert_eq!(wire::encode(&[], &again), encoded);
    Some(again)
}

/// The greeting, which is read before authentication.
pub fn peer_hello(mut data: &[u8]) {
    if let Ok(hello) = Hello::read(&mut data) {
        assert_eq!(Hello::read(&mut &hello.encode()[..]).ok(), Some(hello));
    }
}

/// The frames and fragments of a peer connection, which must not depend on how its bytes are split.
pub fn peer_frames(data: &[u8]) {
    let read = |chunk_bytes| {
        let mut reader = FrameReader::default();
        let mut frames = Vec::new();
        for chunk in data.chunks(chunk_bytes) {
            reader.extend(chunk);
            frames.extend(reader.take_frames().ok()?);
        }
        Some(frames)
    };
    assert_eq!(read(usize::MAX), read(1 + data.len() / 7));
}

/// A replication packet with its messages, one spool message, or a message of a node that is not a member yet.
pub fn peer_packet(data: &[u8]) {
    round_trip::<highwater_node::formation::Request>(data);
    round_trip::<highwater_node::formation::Admission>(data);
    round_trip::<highwater_cluster::formation::Presence>(data);
    round_trip::<Message>(data);
    round_trip::<highwater_node::shard::StagingMessage>(data);
    for (_, message) in round_trip::<Packet>(data).iter().flat_map(Packet::messages) {
        round_trip::<Message>(message);
    }
}

/// A topology, or a change to one.
pub fn cluster_topology(data: &[u8]) {
    if let Ok(topology) = Topology::decode(data) {
        let encoded = topology.encode();
        assert_eq!(Topology::decode(&encoded).expect("an encoded value decodes").encode(), encoded);
    }
    drop(topology::decode::<Change>(data));
}

/// A member file, as it is and with its digest corrected.
pub fn node_member(data: &[u8]) {
    let (body, directory) = (&data[..data.len().saturating_sub(blake3::OUT_LEN)], Path::new("/data"));
    let read = |disk: &SimDisk| Member::read(disk, directory).ok().flatten();
    for bytes in [data, &[body, blake3::hash(body).as_bytes()].concat()] {
        let disk = crate::disk_with("/data/member", bytes);
        if let Some(member) = read(&disk) {
            member.write(&disk, directory).expect("written");
            assert!(read(&disk) == Some(member));
        }
    }
}

/// One record of a spool's log.
pub fn queue_record(data: &[u8]) {
    let recode = |bytes: &[u8]| Record::decode(Bytes::copy_from_slice(bytes)).map(|record| record.encode_after(&[]));
    if let Ok(encoded) = recode(data) {
        assert_eq!(recode(&encoded), Ok(encoded));
    }
}

/// A spool's checkpoint: its metadata, and then its objects with their keys.
pub fn queue_checkpoint(data: &[u8]) {
    if let Ok((meta, objects)) = wire::decode::<(Vec<u8>, Vec<(u64, Vec<u8>)>)>(data)
        && let Ok(mut machine) = Machine::load(&meta)
        && objects.iter().all(|(object, state)| machine.load_object(*object, state).is_ok())
    {
        assert!(Machine::load(&machine.checkpoint().0).is_ok());
    }
}
