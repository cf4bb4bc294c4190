//! Starts `rabbitmq-server` and measures confirmed publishes to one quorum queue, over AMQP 0-9-1.

use crate::daemon::{Daemon, free_address};
use crate::load::{self, Client};
use crate::nodes::Setup;
use crate::wire::Wire;
use anyhow::{Result, ensure};
use std::process::Command;

pub const NAME: &str = "RabbitMQ quorum queue, publisher confirms after fsync";

/// Class and method IDs. The reply to a request has the next method ID.
type Method = [u8; 2];
const START: Method = [10, 10];
const START_OK: Method = [10, 11];
const TUNE: Method = [10, 30];
const TUNE_OK: Method = [10, 31];
const CONNECTION_OPEN: Method = [10, 40];
const CHANNEL_OPEN: Method = [20, 10];
const QUEUE_DECLARE: Method = [50, 10];
const PUBLISH: Method = [60, 40];
const ACK: Method = [60, 80];
const CONFIRM_SELECT: Method = [85, 10];

pub fn rate(setup: Setup, connections: usize, body: &str) -> Result<f64> {
    // Erlang would otherwise leave a port mapper running on all interfaces.
    let mut mapper = Daemon::new(setup.directory)?;
    let mapper_env = [("ERL_EPMD_ADDRESS", "127.0.0.1".into()), ("ERL_EPMD_PORT", mapper.address.port().to_string())];
    mapper.start(Command::new("epmd").envs(mapper_env.clone()))?;
    let (mut server, mut command) = (Daemon::new(setup.directory)?, Command::new("rabbitmq-server"));
    command.envs(mapper_env).env("RABBITMQ_DIST_PORT", free_address()?.port().to_string()).envs([
        ("HOME", server.path("")),
        ("RABBITMQ_MNESIA_BASE", server.path("data")),
        ("RABBITMQ_LOG_BASE", server.path("log")),
        ("RABBITMQ_CONF_ENV_FILE", server.file("env.conf", "")?),
        ("RABBITMQ_ENABLED_PLUGINS_FILE", server.file("plugins", "[].")?),
        ("RABBITMQ_CONFIG_FILE", server.file("rabbitmq.conf", &format!("listeners.tcp.1 = {}\n", server.address))?),
    ]);
    server.start(command.envs([
        ("RABBITMQ_NODENAME", "bench@localhost"),
        // Makes the start script exec the server, so that the kill reaches it.
        ("RABBITMQ_ALLOW_INPUT", "1"),
        ("ERL_FLAGS", "-noinput -kernel inet_dist_use_interface {127,0,0,1}"),
    ]))?;
    // Mandatory, so that an unrouted message is returned; delivery mode 2 is persistent.
    let header = [&[0, PUBLISH[0], 0, 0][..], &(body.len() as u64).to_be_bytes(), &[0x10, 0, 2]].concat();
    let publish = [method(1, PUBLISH, b"\0\0\0\x05bench\x01"), frame(2, 1, &header), frame(3, 1, body.as_bytes())];
    Ok(load::drive(&[server.address], vec![Publisher(publish.concat()); connections], setup.timed())?.per_second)
}

fn sized(bytes: &[u8]) -> Vec<u8> {
    [&(bytes.len() as u32).to_be_bytes(), bytes].concat()
}

fn frame(kind: u8, channel: u8, payload: &[u8]) -> Vec<u8> {
    [&[kind, 0, channel][..], &sized(payload), &[0xce]].concat()
}

fn method(channel: u8, [class, id]: Method, arguments: &[u8]) -> Vec<u8> {
    frame(1, channel, &[&[0, class, 0, id], arguments].concat())
}

/// Returns the arguments of the reply, which must be the given method.
async fn call(wire: &mut Wire, request: &[u8], [class, id]: Method) -> Result<Vec<u8>> {
    wire.send(request).await?;
    let length = u32::from_be_bytes(wire.bytes(7).await?[3..].try_into()?);
    let mut payload = wire.bytes(length as usize + 1).await?;
    ensure!(payload.starts_with(&[0, class, 0, id]), "RabbitMQ responded with {}", payload.escape_ascii());
    Ok(payload.split_off(4))
}

#[derive(Clone)]
struct Publisher(Vec<u8>);

impl Client for Publisher {
    async fn open(&mut self, wire: &mut Wire) -> Result<()> {
        call(wire, b"AMQP\0\0\x09\x01", START).await?;
        let login = [&sized(b"")[..], b"\x05PLAIN", &sized(b"\0guest\0guest"), b"\x05en_US"].concat();
        let limits = call(wire, &method(0, START_OK, &login), TUNE).await?;
        // The server's limits, without heartbeats.
        wire.send(&method(0, TUNE_OK, &[&limits[..6], &[0, 0]].concat())).await?;
        let durable_quorum = [&b"\0\0\x05bench\x02"[..], &sized(b"\x0cx-queue-typeS\0\0\0\x06quorum")].concat();
        for (channel, [class, id], arguments) in [
            (0, CONNECTION_OPEN, &b"\x01/\0\0"[..]),
            (1, CHANNEL_OPEN, b"\0"),
            (1, QUEUE_DECLARE, &durable_quorum),
            (1, CONFIRM_SELECT, b"\0"),
        ] {
            call(wire, &method(channel, [class, id], arguments), [class, id + 1]).await?;
        }
        Ok(())
    }

    async fn exchange(&mut self, wire: &mut Wire) -> Result<()> {
        call(wire, &self.0, ACK).await.map(drop)
    }
}
