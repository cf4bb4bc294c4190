//! Tests socket activation. The test plays the service manager, which keeps the listening socket through restarts.

use crate::fixture::{Server, WAIT_TIMEOUT, folder, free_port, program, signal, wait_for};
use rustix::process::Signal;
use std::io::{self, Read as _, Write as _};
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::os::fd::AsFd;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};

/// The server's command line, with `socket` as descriptor 3.
fn activated(socket: &impl AsFd, data: &Path, port: u16) -> Command {
    let server = Server::command(data, port);
    let mut command = program("sh");
    command.args(["-c", r#"LISTEN_PID=$$ LISTEN_FDS=1 exec "$@" 3<&0 </dev/null"#, "sh"]);
    command.arg(server.get_program()).args(server.get_args());
    command.stdin(socket.as_fd().try_clone_to_owned().expect("a descriptor"));
    command
}

struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        drop((self.0.kill(), self.0.wait()));
    }
}

fn connect(port: u16) -> io::Result<TcpStream> {
    let connection = TcpStream::connect(("127.0.0.1", port))?;
    connection.set_read_timeout(Some(WAIT_TIMEOUT))?;
    Ok(connection)
}

/// Sends one request, without retries, and returns the status line.
fn request(mut connection: TcpStream, line: &str, body: &str) -> io::Result<String> {
    let headers = format!("Host: localhost\r\nConnection: close\r\nContent-Length: {}", body.len());
    connection
        .write_all(format!("{line} HTTP/1.1\r\nContent-Type: text/plain\r\n{headers}\r\n\r\n{body}").as_bytes())?;
    let mut response = String::new();
    connection.read_to_string(&mut response)?;
    Ok(response.lines().next().unwrap_or_default().to_owned())
}

#[test]
fn restart_with_an_inherited_socket_fails_no_request() {
    let folder = folder();
    let socket = TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = socket.local_addr().expect("bound").port();
    let start = || Running(activated(&socket, folder.path(), port).stderr(Stdio::null()).spawn().expect("it runs"));
    let send = |line: &str, body: &str| request(connect(port)?, line, body);
    let mut server = start();
    assert_eq!(send("PUT /v1/stream/events", "").expect("a response"), "HTTP/1.1 201 Created");

    let (done, appended) = (AtomicBool::new(false), AtomicUsize::new(0));
    let append = || {
        let mut failures = Vec::new();
        while !done.load(SeqCst) && failures.is_empty() {
            match send("POST /v1/stream/events", "x") {
                Ok(status) if status == "HTTP/1.1 204 No Content" => {}
                other => failures.push(format!("{other:?}")),
            }
            appended.fetch_add(1, SeqCst);
        }
        failures
    };
    let failures = std::thread::scope(|scope| {
        let clients = [scope.spawn(append), scope.spawn(append)];
        let is_served =
            |before: usize| appended.load(SeqCst) > before + 10 || clients.iter().all(|one| one.is_finished());
        for _ in 0..3 {
            signal(&server.0, Signal::TERM);
            server.0.wait().expect("it ends");
            let before = appended.load(SeqCst);
            server = start();
            wait_for("the new process to serve", || is_served(before).then_some(()));
        }
        done.store(true, SeqCst);
        clients.map(|client| client.join().expect("no panic")).concat()
    });
    assert_eq!(failures, [""; 0]);

    // Connections are accepted in order, so the response to the second shows that the server has the first.
    let silent = connect(port).expect("a connection");
    send("GET /healthz", "").expect("a response");
    signal(&server.0, Signal::TERM);
    std::thread::sleep(std::time::Duration::from_millis(50));
    assert_eq!(request(silent, "GET /healthz", "").expect("a response"), "HTTP/1.1 200 OK");
    assert!(server.0.wait().expect("it ends").success());
}

#[test]
fn socket_that_matches_no_listener_is_a_settings_error() {
    let folder = folder();
    let other_port = TcpListener::bind("127.0.0.1:0").expect("a port");
    let datagrams = UdpSocket::bind("127.0.0.1:0").expect("a port");
    for (socket, words) in [(other_port.as_fd(), "the same address"), (datagrams.as_fd(), "not a listening TCP socket")]
    {
        let output = activated(&socket, folder.path(), free_port()).output().expect("it runs");
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(2) && stderr.contains(words), "{stderr}");
    }
}
