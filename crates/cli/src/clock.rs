//! `highwater clock accept`: makes a server follow its system clock again after that clock has jumped.

use crate::manage::Server;
use crate::manage::arguments::Target;
use crate::{output, response};
use anyhow::Result;
use clap::Subcommand;
use highwater_api::admin::ClockAccepted;
use highwater_client::Verb;
use highwater_http::problems::skew;
use serde_json::json;

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Make a single node follow its system clock after a jump; streams and keys that have expired by it end
    Accept {
        #[command(flatten)]
        target: Target,
    },
}

pub fn run(Command::Accept { target }: Command) -> Result<()> {
    let accepted = Server::new(&target)?.change(Verb::Post, "/v1/admin/clock/accept", &json!({}))?;
    if target.json {
        return output::json(&accepted);
    }
    match response::parse::<ClockAccepted>(&accepted)?.step_ms {
        0 => println!("The server already follows its system clock."),
        step_ms => println!("The server now follows its system clock, which was {}.", skew(step_ms)),
    }
    Ok(())
}
