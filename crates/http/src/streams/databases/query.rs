//! Queries that read megabytes of a database's stream for a small result. They run on the stream's leader.

use super::format::{BranchPoint, BranchStart, DatabaseFormat, StoredDatabase};
use super::reader::{Databases, Opened, expires_at_ms};
use crate::error::{Code, Error};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use highwater_base::{Incarnation, Millis, Offset};
use highwater_node::Handle;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::io;
use std::sync::Arc;

/// Nodes send it to each other as JSON, and get a [`Reply`].
#[derive(Clone, Serialize, Deserialize)]
pub(super) enum DatabaseQuery {
    /// The contents and the copies.
    Describe,
    Commits {
        until: BranchPoint,
        limit: usize,
    },
    Writers {
        branch_paths: Vec<String>,
    },
    BranchStart {
        point: BranchPoint,
        incarnation: Incarnation,
    },
}

/// The result, or an error's code and message.
type Reply = Result<Value, (String, String)>;

impl Databases {
    pub(super) async fn query<T: DeserializeOwned>(
        &self,
        node: &Handle,
        path: &str,
        query: DatabaseQuery,
    ) -> Result<T, Error> {
        let result = if node.leads(path) || !node.tracks_copies() {
            self.run(node, path, query).await?
        } else {
            let reply = node.query_database(path, json!((path, query)).to_string().into()).await?;
            let reply: Reply = serde_json::from_slice(&reply).map_err(internal)?;
            reply.map_err(|(code, message)| Error::new(Code::parse(&code).unwrap_or(Code::Internal), message))?
        };
        serde_json::from_value(result).map_err(internal)
    }

    pub(super) async fn branch_start(
        &self,
        node: &Handle,
        path: &str,
        incarnation: Incarnation,
        point: BranchPoint,
    ) -> Result<BranchStart, Error> {
        let (commit, time, offset, body): (u64, Option<Millis>, Offset, String) =
            self.query(node, path, DatabaseQuery::BranchStart { point, incarnation }).await?;
        Ok(BranchStart { commit, time, offset, body: STANDARD.decode(body).map_err(internal)?.into() })
    }

    /// Lets other nodes forward their queries to this one.
    pub(crate) fn serve_peers(&self, node: &Handle) {
        let databases = self.clone();
        let upgrade = node.downgrade();
        node.serve_database_queries(Arc::new(move |request: Bytes| {
            let (databases, node) = (databases.clone(), upgrade());
            Box::pin(async move {
                let result = databases.run_forwarded(node, &request).await;
                let reply: Reply = result.map_err(|error| (error.code().name().to_owned(), error.message().to_owned()));
                json!(reply).to_string().into()
            })
        }));
    }

    async fn run_forwarded(&self, node: Option<Handle>, request: &[u8]) -> Result<Value, Error> {
        let (path, query): (String, DatabaseQuery) = serde_json::from_slice(request).map_err(internal)?;
        self.run(&node.ok_or(highwater_node::Unavailable::GroupRestarting)?, &path, query).await
    }

    async fn run(&self, node: &Handle, path: &str, query: DatabaseQuery) -> Result<Value, Error> {
        let opened = Opened::new(node, path).await?;
        if matches!(query, DatabaseQuery::BranchStart { incarnation, .. } if incarnation != opened.head.incarnation) {
            return Err(Error::new(Code::StreamGone, "the source was replaced"));
        }
        let describes = matches!(query, DatabaseQuery::Describe);
        let mut result = self.parse(node, &opened, |format, stored| read(format, stored, query)).await?;
        if describes {
            result["expires_at_ms"] = json!(expires_at_ms(opened.head.expiry));
            let copies = node.copies_here(path).await;
            result = json!((result, copies));
        }
        Ok(result)
    }
}

fn read(format: &dyn DatabaseFormat, stored: &StoredDatabase<'_>, query: DatabaseQuery) -> io::Result<Value> {
    Ok(match query {
        DatabaseQuery::Describe => format.describe(stored)?,
        DatabaseQuery::Commits { until, limit } => json!(format.commits(stored, until, limit)?),
        DatabaseQuery::Writers { branch_paths } => json!(format.writers(stored, &branch_paths)?),
        DatabaseQuery::BranchStart { point, .. } => {
            let BranchStart { commit, time, offset, body } = format.branch_start(stored, point)?;
            json!((commit, time, offset, STANDARD.encode(body)))
        }
    })
}

fn internal(error: impl ToString) -> Error {
    Error::new(Code::Internal, error.to_string())
}
