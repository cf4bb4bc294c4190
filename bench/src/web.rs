//! A web application on stock SQLite that is quick enough to show what the gate in front of it costs.

use anyhow::Result;
use axum::Router;
use axum::http::StatusCode;
use axum::routing::get;
use axum::serve::ListenerExt as _;
use rusqlite::Connection;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, Mutex};
use tokio::net::TcpSocket;

const BACKLOG: u32 = 4_096;

/// `/write` commits one row to the table of `bench/peers/capture.py`, and `/read` only responds. It runs until it is killed.
pub fn serve(file: &Path, address: SocketAddr) -> Result<()> {
    let database = Connection::open(file)?;
    database.execute_batch("PRAGMA busy_timeout=60000; PRAGMA synchronous=NORMAL; SELECT count(*) FROM t")?;
    let database = Arc::new(Mutex::new(database));
    let write = async move || match insert(&database.lock().expect("no request panics")) {
        Ok(()) => (StatusCode::OK, "ok".to_owned()),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()),
    };
    let router = Router::new().route("/write", get(write)).route("/read", get(async || "ok"));
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let socket = TcpSocket::new_v4()?;
        socket.set_reuseaddr(true)?;
        socket.bind(address)?;
        let listener = socket.listen(BACKLOG)?.tap_io(|connection| drop(connection.set_nodelay(true)));
        Ok(axum::serve(listener, router).await?)
    })
}

fn insert(database: &Connection) -> rusqlite::Result<()> {
    let sql = "INSERT INTO t (n, text) VALUES (last_insert_rowid(), hex(randomblob(50)))";
    database.prepare_cached(sql)?.execute([]).map(drop)
}
