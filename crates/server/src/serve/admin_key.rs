//! Creates the key of `admin_key_file`.

use anyhow::{Context as _, Result};
use highwater_control::{CreateKey, Credential, Operation, Scope, Scopes};
use highwater_node::Handle;
use std::time::Duration;

const RETRY: Duration = Duration::from_millis(200);

/// Creates the key once the control group serves. Revoked keys count as keys, so a restart undoes no revocation.
pub(super) async fn create_if_first(handle: Handle, key: Credential) -> Result<()> {
    let operation = Operation::CreateKey(CreateKey {
        id: key.id,
        secret: key.hash(),
        scopes: Scopes::parse(Scope::Admin.name()).context("the admin scope is unknown")?,
        prefixes: Vec::new(),
        account: None,
        expires: None,
        note: "admin_key_file".to_owned(),
        // Several nodes may propose it.
        request: Some(format!("admin-key-file-{}", key.id)),
    });
    loop {
        let view = handle.control_view().wait_for(Option::is_some).await?.clone();
        if let Some(view) = view.filter(|view| view.keys().next().is_some()) {
            if view.key(key.id).is_none() {
                tracing::warn!(event = "admin_key_ignored", "admin_key_file is ignored, because there are other keys");
            }
            return Ok(());
        }
        match handle.control(operation.clone()).await {
            Ok(reply) => return reply.result.map(drop).context("cannot create the key of admin_key_file"),
            Err(_) => tokio::time::sleep(RETRY).await,
        }
    }
}
