//! A stand-in for the PLC directory, which keeps each DID's latest operation without checking it.

use std::collections::BTreeMap;
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};

/// Serves until the process ends, and returns the URL.
pub fn start() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let url = format!("http://{}", listener.local_addr().expect("an address"));
    std::thread::spawn(move || {
        let mut operations = BTreeMap::new();
        for stream in listener.incoming().flatten() {
            // The client may have been killed.
            drop(respond(&stream, &mut operations));
        }
    });
    url
}

fn respond(mut stream: &TcpStream, operations: &mut BTreeMap<String, String>) -> io::Result<()> {
    let mut reader = BufReader::new(stream);
    let head = Vec::from_iter(reader.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty()));
    let length = head.iter().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    let mut body = String::new();
    reader.take(length.unwrap_or(0)).read_to_string(&mut body)?;
    let did = head.first().and_then(|line| line.split([' ', '/']).nth(2)).unwrap_or_default();
    if !body.is_empty() {
        operations.insert(did.to_owned(), body);
    }
    let (status, body) = operations.get(did).map_or(("404 Not Found", ""), |operation| ("200 OK", operation));
    write!(stream, "HTTP/1.1 {status}\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}", body.len())
}
