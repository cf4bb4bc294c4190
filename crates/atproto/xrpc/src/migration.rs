//! Methods that change an account's identity or move it between servers.

use crate::call::{self, Call};
use crate::error::{Error, Result};
use crate::limits::Points;
use crate::plc::{self, Document, Service};
use crate::response::{self, nothing};
use crate::scope::RequiredScope;
use crate::tokens::{self, Purpose};
use crate::{directory, email};
use bytes::{Bytes, BytesMut};
use highwater_host::import::{IMPORT_BYTES_MAX, Import};
use highwater_pds::Caller;
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;

/// Bytes buffered before each step of an import, which needs a blocking thread.
const CHUNK_BYTES: usize = 256 << 10;

/// Authenticates a change that sends firehose events, and charges it to the account's write rate limit.
fn authorize_and_charge(call: &Call, need: RequiredScope<'_>) -> Result<Caller> {
    let access = call.owner_for(need)?;
    call.context.charge(&access, [Points::Stand])?;
    Ok(access.caller())
}

/// `com.atproto.identity.updateHandle`
pub async fn update_handle(mut call: Call) -> Result {
    #[derive(Deserialize)]
    struct Input {
        handle: String,
    }
    let caller = authorize_and_charge(&call, RequiredScope::Handle)?;
    let Input { handle } = call.json().await?;
    let _permit = call.context.lookups.take(call.party(), 1)?;
    directory::change_handle(&call.context, caller, &handle).await?;
    Ok(nothing())
}

/// `com.atproto.admin.updateAccountHandle`
pub async fn update_account_handle(mut call: Call) -> Result {
    #[derive(Deserialize)]
    struct Input {
        did: String,
        handle: String,
    }
    call.admin()?;
    let Input { did, handle } = call.json().await?;
    let row = call.context.find_account(&did).ok_or(highwater_pds::Unserved::NotFound)?;
    directory::change_handle(&call.context, row.id.into(), &handle).await?;
    Ok(nothing())
}

/// `com.atproto.identity.requestPlcOperationSignature`
pub async fn request_plc_operation_signature(call: Call) -> Result {
    let access = call.owner_for(RequiredScope::Document)?;
    if !call.row(&access)?.is_plc() {
        return Err(Error::invalid("a did:web account has no PLC operations, and cannot move to another server"));
    }
    email::request(&call.context, access.caller(), Purpose::PlcOperation).await?;
    Ok(nothing())
}

/// `com.atproto.identity.signPlcOperation`. Omitted fields keep their values, and nothing is published.
pub async fn sign_plc_operation(mut call: Call) -> Result {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Input {
        token: Option<String>,
        rotation_keys: Option<Vec<String>>,
        verification_methods: Option<BTreeMap<String, String>>,
        also_known_as: Option<Vec<String>>,
        services: Option<BTreeMap<String, Service>>,
    }
    let access = call.owner_for(RequiredScope::Document)?;
    let input: Input = call.json().await?;
    let token =
        input.token.ok_or_else(|| Error::invalid("email confirmation token required to sign PLC operations"))?;
    tokens::check(&call.context, access.account, Purpose::PlcOperation, &token)?;
    let current = plc::current(&call.context.services, call.row(&access)?.did.as_str()).await?;
    let key = current.document.signer(&call.context.services)?;
    let old = current.document;
    let document = Document {
        rotation_keys: input.rotation_keys.unwrap_or(old.rotation_keys),
        verification_methods: input.verification_methods.unwrap_or(old.verification_methods),
        also_known_as: input.also_known_as.unwrap_or(old.also_known_as),
        services: input.services.unwrap_or(old.services),
    };
    let operation = document.sign(Some(current.cid), key)?;
    let caller = access.caller();
    call.context
        .exclusively(move |context| tokens::spend(context, caller, Purpose::PlcOperation, &token, Vec::new()))
        .await?;
    response::secret(&json!({ "operation": operation }))
}

/// `com.atproto.identity.submitPlcOperation`. Refuses an operation that would leave the account unusable here.
pub async fn submit_plc_operation(mut call: Call) -> Result {
    #[derive(Deserialize)]
    struct Input {
        operation: Value,
    }
    let caller = authorize_and_charge(&call, RequiredScope::Document)?;
    let Input { operation } = call.json().await?;
    let (context, services) = (&call.context, &call.context.services);
    let row = context.account(caller.account)?;
    if !row.is_plc() {
        return Err(Error::invalid("a did:web account has no PLC operations"));
    }
    plc::check_hosted(services, &operation, &context.options.public_url, &row.handle, &row.key.public)?;
    plc::submit(services, row.did.as_str(), &operation).await?;
    directory::announce_identity(context, caller).await?;
    Ok(nothing())
}

async fn write(mut import: Import, chunk: Bytes) -> Result<Import> {
    Ok(call::blocking(move || import.write(&chunk).map(|()| import)).await??)
}

/// `com.atproto.repo.importRepo`
pub async fn import_repo(mut call: Call) -> Result {
    let caller = authorize_and_charge(&call, RequiredScope::ImportRepo)?;
    call.context.check_not_waiting(caller.account)?;
    call.check_uncompressed()?;
    let mut body = call.take_body(IMPORT_BYTES_MAX, Duration::MAX)?;
    let permit = call.context.imports.take(call.party(), 1)?;
    let (host, id) = (call.context.host.clone(), caller.account);
    let mut import = call::blocking(move || host.begin_import(caller)).await??;
    let mut chunk = BytesMut::new();
    while let Some(data) = body.chunk().await? {
        chunk.extend_from_slice(&data);
        if chunk.len() >= CHUNK_BYTES {
            import = write(import, chunk.split().freeze()).await?;
        }
    }
    let import = write(import, chunk.freeze()).await?;
    let finishing = call::blocking(move || {
        let _permit = permit;
        import.finish()
    });
    finishing.await??;
    directory::mark_imported(&call.context, id).await?;
    Ok(nothing())
}
