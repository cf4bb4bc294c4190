//! Looks up host names. The library's own resolver panics if no thread starts.

use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use std::net::ToSocketAddrs as _;

pub(super) struct Resolver;

impl Resolve for Resolver {
    fn resolve(&self, name: Name) -> Resolving {
        let host = name.as_str().to_owned();
        let (sender, mut receiver) = tokio::sync::mpsc::unbounded_channel();
        // The library replaces port 0 with that of the URL.
        let look_up = move || drop(sender.send((host.as_str(), 0).to_socket_addrs()));
        if std::thread::Builder::new().spawn(look_up.clone()).is_err() {
            look_up();
        }
        Box::pin(async move {
            let addresses = receiver.recv().await.ok_or("the lookup has ended without a result")??;
            Ok(Box::new(addresses) as Addrs)
        })
    }
}
