//! Reads the last commit, the window and the copies of each database that a URL names.

use super::list::{below, connect};
use super::subject::{Member, Subject};
use super::{bucket, bucket_catalog};
use crate::exit::{self, Status};
use crate::manage::{segment, text};
use crate::response;
use anyhow::Result;
use highwater_api::databases::{Contents, Database, DatabasePage};
use highwater_client::Nodes;
use highwater_client::code::Code;
use std::collections::BTreeMap;

/// What the streams of a URL's members hold, by the members' names.
pub(super) struct Described(BTreeMap<String, Database>);

impl Described {
    pub fn of(subject: &Subject, nodes: Option<&Nodes>) -> Result<Self> {
        let url = &subject.url;
        let is_bucket = bucket::holding(url).is_some();
        let unnamed = |database| (String::new(), database);
        let mut databases = if subject.is_directory {
            below(url, nodes.cloned())?.databases
        } else if is_bucket {
            bucket_catalog::find(url)?.into_iter().filter(|it| it.path.is_empty()).map(unnamed).collect()
        } else {
            let (server, path) = connect(url.trim_end_matches('/'), nodes.cloned())?;
            let page: DatabasePage = response::parse(&server.get(&format!("/v1/databases?path={}", segment(&path)))?)?;
            page.databases.into_iter().filter(|it| !it.deleted).map(unnamed).collect()
        };
        if is_bucket {
            bucket_catalog::describe(url, databases.iter_mut().map(|(_, database)| database));
        }
        Ok(Self(BTreeMap::from_iter(databases)))
    }

    pub fn get(&self, Member { name, url, .. }: &Member) -> Result<(&Database, &Contents)> {
        match self.0.get(name) {
            Some(database @ Database { contents: Some(contents), .. }) => Ok((database, contents)),
            Some(database) => Err(exit::with(Status::Failed, format!("cannot read {url}: {}", text(&database.error)))),
            None => Err(exit::coded(Code::NotFound, format!("there is no database at {url}"))),
        }
    }
}
