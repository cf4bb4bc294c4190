//! Notifications to the service manager (systemd), if it requested them.

use highwater_node::Handle;
use sd_notify::NotifyState;
use std::time::Duration;

/// Reports that the server is ready, as soon as its spools have loaded: the units that start after it may use any queue.
pub fn ready_once_loaded(handle: &Handle, status: String) {
    let report = move || send_notification(&[NotifyState::Ready, NotifyState::Status(&status)]);
    if handle.spools_loading() == 0 {
        return report();
    }
    send_notification(&[NotifyState::Status("loading spools")]);
    let handle = handle.clone();
    tokio::spawn(async move {
        while handle.spools_loading() > 0 {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        report();
    });
}

/// Reports why the node waits for its cluster, and extends the start timeout meanwhile. Never returns.
pub async fn waiting(reason: tokio::sync::watch::Receiver<String>) {
    const EXTENSION_US: u32 = 60_000_000;
    while reason.has_changed().is_ok() {
        send_notification(&[NotifyState::Status(&reason.borrow()), NotifyState::ExtendTimeoutUsec(EXTENSION_US)]);
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    std::future::pending().await
}

/// Reports that the server is stopping.
pub fn stopping() {
    send_notification(&[NotifyState::Stopping]);
}

/// Sends watchdog pings if `WatchdogSec` is set, but only while the node's event loop responds, so that a hung server
/// is restarted.
pub async fn watch(handle: Handle) {
    let Some(watchdog_timeout) = sd_notify::watchdog_enabled() else { return std::future::pending().await };
    loop {
        let probe = handle.clone();
        let answers = tokio::task::spawn_blocking(move || probe.answers(watchdog_timeout / 2)).await;
        if answers.is_ok_and(|answers| answers) {
            send_notification(&[NotifyState::Watchdog]);
        }
        tokio::time::sleep((watchdog_timeout / 4).max(Duration::from_millis(50))).await;
    }
}

/// Without a service manager this does nothing.
fn send_notification(states: &[NotifyState<'_>]) {
    if let Err(error) = notify(states) {
        tracing::debug!(%error, "cannot notify the service manager");
    }
}

fn notify(states: &[NotifyState<'_>]) -> std::io::Result<()> {
    // The library would treat an abstract socket address as a file path.
    #[cfg(target_os = "linux")]
    if let [b'@', name @ ..] = std::env::var_os("NOTIFY_SOCKET").unwrap_or_default().as_encoded_bytes() {
        use std::os::linux::net::SocketAddrExt as _;
        use std::os::unix::net::{SocketAddr, UnixDatagram};
        let message: String = states.iter().map(|state| format!("{state}\n")).collect();
        return UnixDatagram::unbound()?
            .send_to_addr(message.as_bytes(), &SocketAddr::from_abstract_name(name)?)
            .map(drop);
    }
    sd_notify::notify(states)
}
