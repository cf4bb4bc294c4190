//! Tests the firehose's WebSocket handling (stalls, pings and closing), with in-memory connections and a paused clock.

use super::message::{self, Control, Incoming, Kind};
use super::socket::{Ended, Frames, Next, POLICY, serve};
use crate::options::StreamOptions;
use bytes::Bytes;
use std::future::pending;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

/// Frames sent by a test. Closing the channel ends the stream.
struct ScriptedFrames(mpsc::UnboundedReceiver<Vec<Bytes>>);

impl Frames for ScriptedFrames {
    async fn next(&mut self) -> Next {
        match self.0.recv().await {
            Some(frames) => Next::Frames(frames),
            None => Next::End(Some(Bytes::from_static(b"why")), POLICY, "over"),
        }
    }
}

/// The connection's buffer size.
const BUFFER_BYTES: usize = 16 << 10;

fn start() -> (mpsc::UnboundedSender<Vec<Bytes>>, DuplexStream, JoinHandle<Ended>) {
    let (send, frames) = mpsc::unbounded_channel();
    let (ours, peer) = duplex(BUFFER_BYTES);
    let serving =
        tokio::spawn(async move { serve(ours, ScriptedFrames(frames), &StreamOptions::default(), pending()).await });
    (send, peer, serving)
}

/// Reads one message and returns its first byte and payload.
async fn read(peer: &mut DuplexStream) -> (u8, Vec<u8>) {
    let mut head = [0; 2];
    peer.read_exact(&mut head).await.expect("a message");
    assert_eq!(head[1] & 0x80, 0, "a server does not mask");
    let length = match head[1] {
        126 => u64::from(peer.read_u16().await.expect("a length")),
        127 => peer.read_u64().await.expect("a length"),
        short => u64::from(short),
    };
    let mut payload = vec![0; length as usize];
    peer.read_exact(&mut payload).await.expect("its bytes");
    (head[0], payload)
}

fn large(byte: u8) -> Bytes {
    vec![byte; 200_000].into()
}

#[tokio::test(start_paused = true)]
async fn one_minute_stall_loses_nothing() {
    let (frames, mut peer, serving) = start();
    frames.send(vec![large(1), large(2)]).expect("taken");
    sleep(Duration::from_secs(100)).await;
    for byte in [1, 2] {
        let (kind, payload) = read(&mut peer).await;
        assert_eq!((kind, payload.len(), payload[0]), (0x80 | Kind::Binary as u8, 200_000, byte));
        // Pings from the stall arrive between messages.
        if byte == 1 {
            assert_eq!(read(&mut peer).await.0, 0x80 | Kind::Ping as u8);
        }
    }
    assert!(!serving.is_finished());
}

#[tokio::test(start_paused = true)]
async fn two_minute_stall_closes_the_socket() {
    let (frames, peer, serving) = start();
    let begun = Instant::now();
    frames.send(vec![large(1)]).expect("taken");
    assert_eq!(serving.await.expect("no panic"), Ended::Stalled);
    assert_eq!(begun.elapsed().as_secs(), 120);
    drop(peer);
}

/// Regression: idle time was counted as time stalled.
#[tokio::test(start_paused = true)]
async fn idle_time_is_not_a_stall() {
    let (frames, queue) = mpsc::unbounded_channel();
    let (ours, mut peer) = duplex(BUFFER_BYTES);
    let options = StreamOptions { ping_ms: 360_000_000, ..StreamOptions::default() };
    let serving = tokio::spawn(async move { serve(ours, ScriptedFrames(queue), &options, pending()).await });
    for _ in 0..30 {
        sleep(Duration::from_secs(3_600)).await;
        frames.send(vec![Bytes::from_static(b"new")]).expect("taken");
        assert_eq!(read(&mut peer).await.1, b"new");
    }
    assert!(!serving.is_finished());
}

/// A slow reader is not stalled. The subscription's lag limit handles it.
#[tokio::test(start_paused = true)]
async fn slow_reader_is_not_a_stall() {
    let (frames, mut peer, serving) = start();
    frames.send(vec![large(1)]).expect("taken");
    let mut part = [0; 1_024];
    for _ in 0..5 {
        sleep(Duration::from_secs(110)).await;
        peer.read_exact(&mut part).await.expect("bytes");
    }
    assert!(!serving.is_finished());
    sleep(Duration::from_secs(121)).await;
    assert_eq!(serving.await.expect("no panic"), Ended::Stalled);
}

/// Some proxies drop a connection that is idle for two minutes, which clients see as code 1006.
#[tokio::test(start_paused = true)]
async fn idle_socket_is_pinged_every_30_seconds() {
    let (_frames, mut peer, serving) = start();
    let begun = Instant::now();
    for ping in 1..=10 {
        assert_eq!(read(&mut peer).await, (0x80 | Kind::Ping as u8, Vec::new()));
        assert_eq!(begun.elapsed().as_secs(), ping * 30);
    }
    assert!(!serving.is_finished());
}

#[tokio::test(start_paused = true)]
async fn pong_overtakes_a_replay() {
    let (frames, mut peer, _serving) = start();
    frames.send((0..50).map(large).collect()).expect("taken");
    assert_eq!(read(&mut peer).await.1[0], 0);
    peer.write_all(&[0x89, 0x82, 0, 0, 0, 0, b'h', b'i']).await.expect("taken");
    // Messages that were buffered or started before the ping finish first.
    let mut before = 0;
    loop {
        let (kind, payload) = read(&mut peer).await;
        if kind == 0x80 | Kind::Pong as u8 {
            assert_eq!(payload, b"hi");
            break;
        }
        before += 1;
        assert!(before <= 3, "the pong waits behind the replay");
    }
}

#[tokio::test(start_paused = true)]
async fn end_of_stream_sends_reason_and_closes() {
    let (frames, mut peer, serving) = start();
    frames.send(vec![Bytes::from_static(b"last")]).expect("taken");
    drop(frames);
    assert_eq!(read(&mut peer).await.1, b"last");
    assert_eq!(read(&mut peer).await.1, b"why");
    assert_eq!(read(&mut peer).await, (0x88, message::close(POLICY, "over")[2..].to_vec()));
    drop(peer);
    assert_eq!(serving.await.expect("no panic"), Ended::Closed("over"));
}

#[tokio::test(start_paused = true)]
async fn close_handshake_times_out() {
    let (frames, peer, serving) = start();
    drop(frames);
    let begun = Instant::now();
    assert_eq!(serving.await.expect("no panic"), Ended::Closed("over"));
    assert_eq!(begun.elapsed().as_millis() as u64, StreamOptions::default().close_ms_max);
    drop(peer);
}

#[tokio::test(start_paused = true)]
async fn client_data_is_ignored_and_close_is_echoed() {
    let (_frames, mut peer, serving) = start();
    peer.write_all(&[0x82, 0x81, 0, 0, 0, 0, b'x', 0x88, 0x82, 0, 0, 0, 0, 0x03, 0xe8]).await.expect("taken");
    assert_eq!(read(&mut peer).await, (0x88, vec![0x03, 0xe8]));
    drop(peer);
    assert_eq!(serving.await.expect("no panic"), Ended::Gone);
    let (_frames, mut peer, serving) = start();
    peer.write_all(&[0x82, 0x01, b'x']).await.expect("taken");
    assert_eq!(read(&mut peer).await.1[..2], [0x03, 0xea], "1002");
    drop(peer);
    assert!(matches!(serving.await.expect("no panic"), Ended::Violation(_)));
}

#[tokio::test(start_paused = true)]
async fn shutdown_sends_no_close_frame() {
    let (_send, frames) = mpsc::unbounded_channel();
    let (ours, mut peer) = duplex(BUFFER_BYTES);
    let stop = async {
        sleep(Duration::from_secs(1)).await;
        "the server is shutting down"
    };
    let serving =
        tokio::spawn(async move { serve(ours, ScriptedFrames(frames), &StreamOptions::default(), stop).await });
    let mut sent = Vec::new();
    peer.read_to_end(&mut sent).await.expect("the end");
    assert_eq!(sent, b"");
    assert_eq!(serving.await.expect("no panic"), Ended::Closed("the server is shutting down"));
}

/// If a replay's events expired or were unreadable, the client should reconnect. A close frame would discourage that.
#[tokio::test(start_paused = true)]
async fn broken_replay_sends_no_close_frame() {
    struct BodyAborted;
    impl Frames for BodyAborted {
        async fn next(&mut self) -> Next {
            Next::Break("the firehose ended")
        }
    }
    let (ours, mut peer) = duplex(BUFFER_BYTES);
    let ended = serve(ours, BodyAborted, &StreamOptions::default(), pending()).await;
    let mut sent = Vec::new();
    peer.read_to_end(&mut sent).await.expect("the end");
    assert_eq!((sent, ended), (Vec::new(), Ended::Closed("the firehose ended")));
}

#[tokio::test(start_paused = true)]
async fn valid_close_code_is_echoed() {
    for (code, reason, expected) in
        [(1001u16, b'a', 1001u16), (4000, b'a', 4000), (999, b'a', 1002), (1005, b'a', 1002), (1000, 0xff, 1007)]
    {
        let (_frames, mut peer, _serving) = start();
        let [high, low] = code.to_be_bytes();
        peer.write_all(&[0x88, 0x83, 0, 0, 0, 0, high, low, reason]).await.expect("taken");
        assert_eq!(read(&mut peer).await.1[..2], expected.to_be_bytes(), "{code}");
    }
}

proptest::proptest! {
    /// The parser returns the same control messages and error, however its input is split.
    #[test]
    fn parsing_is_independent_of_chunking(
        bytes in proptest::collection::vec(proptest::sample::select(vec![0u8, 0x80, 0x81, 0x82, 0x88, 0x89, 0x8a, 0xfe, 0xff, 3, 7]), 0..200),
        chunk in 1usize..20,
    ) {
        let read = |chunk: usize| {
            let (mut incoming, mut controls): (Incoming, Vec<Control>) = (Incoming::default(), Vec::new());
            let fine = bytes.chunks(chunk).try_for_each(|chunk| incoming.take(chunk, &mut controls));
            (fine, controls)
        };
        proptest::prop_assert_eq!(read(chunk), read(200));
    }
}
