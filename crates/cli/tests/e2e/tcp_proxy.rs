//! A TCP proxy whose hooks can watch, delay, change or drop the bytes in each direction.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

/// What happens to the bytes that a hook has seen.
pub enum Verdict {
    Pass,
    /// They pass at 20 KB per second.
    Trickle,
    /// They are dropped, and the connection is closed.
    Close,
    /// They are dropped with all later ones, and the connection stays open.
    Stall,
}

impl Verdict {
    pub fn pass_if(passes: bool) -> Self {
        if passes { Self::Pass } else { Self::Close }
    }
}

/// Starts a proxy to a local port, and returns its own. The hooks share one `State` for each connection.
pub fn start<State: Default + Send>(
    server_port: u16,
    on_request: impl Fn(&mut State, &mut [u8]) -> Verdict + Send + Sync + 'static,
    on_response: impl Fn(&mut State, &mut [u8]) -> Verdict + Send + Sync + 'static,
) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = listener.local_addr().expect("an address").port();
    let serve = Arc::new(move |client: TcpStream| {
        let Ok(server) = TcpStream::connect(("127.0.0.1", server_port)) else { return };
        let state = Mutex::new(State::default());
        thread::scope(|scope| {
            scope.spawn(|| copy(&client, &server, |bytes| on_request(&mut state.lock().expect("no panic"), bytes)));
            copy(&server, &client, |bytes| on_response(&mut state.lock().expect("no panic"), bytes));
        });
    });
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let serve = Arc::clone(&serve);
            thread::spawn(move || serve(client));
        }
    });
    port
}

fn copy(mut from: &TcpStream, mut to: &TcpStream, hook: impl Fn(&mut [u8]) -> Verdict) {
    drop(to.set_nodelay(true));
    let mut buffer = vec![0; 64 << 10];
    while let Ok(count @ 1..) = from.read(&mut buffer) {
        let written = match hook(&mut buffer[..count]) {
            Verdict::Pass => to.write_all(&buffer[..count]),
            Verdict::Trickle => {
                let written = to.write_all(&buffer[..count]);
                thread::sleep(Duration::from_micros(50 * count as u64));
                // Small reads, so that the sender sees steady progress.
                buffer.truncate(1_000);
                written
            }
            Verdict::Close => break,
            Verdict::Stall => return,
        };
        if written.is_err() {
            break;
        }
    }
    drop(from.shutdown(Shutdown::Both));
    drop(to.shutdown(Shutdown::Both));
}
