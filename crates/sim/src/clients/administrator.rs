//! A simulated client that changes API keys, accounts and plans.

use crate::message::ClientRequest;
use crate::ops::{self, Draft};

/// Makes random control plane changes, using the published list of keys.
#[derive(Debug)]
pub struct Administrator;

impl Administrator {
    /// The next request.
    pub fn act(&mut self, context: &mut Draft<'_>) -> ClientRequest {
        ops::control(context)
    }
}
