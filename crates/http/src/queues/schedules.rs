//! Handlers for a queue's schedules, which send a message at each tick of a cron expression.

use super::call::Call;
use super::input::{self, Empty};
use super::messages::{decode_body, encode_body};
use super::problem::Problem;
use super::reply::{Reply, no_content, reply};
use crate::core::date;
use highwater_api::messages::{Encoding, Schedule, Schedules};
use highwater_control::Scope;
use highwater_queue::api::Manage;
use highwater_queue::schedule::{self, Definition};
use highwater_queue::{Content, Error, Request, Response};
use serde::Deserialize;
use std::collections::BTreeMap;

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct NewSchedule {
    /// Five cron fields, or six with seconds first, or a name such as `@daily`.
    #[cfg_attr(test, schema(min_length = 1, max_length = 128))]
    cron: String,
    /// An IANA time zone. Default `UTC`.
    #[cfg_attr(test, schema(min_length = 1, max_length = 128))]
    time_zone: Option<String>,
    /// At most 16 KiB, with the attributes.
    #[serde(default)]
    body: String,
    encoding: Option<Encoding>,
    #[cfg_attr(test, schema(minimum = 0, maximum = 9))]
    priority: Option<u64>,
    #[cfg_attr(test, schema(min_length = 1, max_length = 128))]
    group: Option<String>,
    /// While a message with this key is ready, delayed or leased, another with it is a duplicate.
    #[cfg_attr(test, schema(min_length = 1, max_length = 128))]
    unique_key: Option<String>,
    /// At most 14.
    #[serde(default, deserialize_with = "input::attributes")]
    attributes: BTreeMap<String, String>,
    #[cfg_attr(test, schema(minimum = 1, maximum = 1209600))]
    ttl_seconds: Option<u64>,
}

fn render_schedule(name: String, schedule: schedule::Schedule) -> Schedule {
    let Definition { cron, time_zone, content, ttl_seconds } = schedule.definition;
    let (body, encoding) = encode_body(&content);
    let Content { priority, group, unique_key, attributes, .. } = content;
    let next_at = schedule.next.map(date::render);
    let last_at = schedule.last.map(date::render);
    Schedule {
        name,
        cron,
        time_zone,
        body,
        encoding,
        priority,
        group,
        unique_key,
        attributes,
        ttl_seconds,
        next_at,
        last_at,
    }
}

async fn all(call: &mut Call<'_>) -> Result<BTreeMap<String, schedule::Schedule>, Problem> {
    match call.run(Request::Schedules).await? {
        Response::Schedules(schedules) => Ok(schedules),
        _ => Err(Problem::unexpected()),
    }
}

pub(super) async fn list_schedules(call: &mut Call<'_>, _: Empty) -> Reply<Schedules> {
    let schedules = all(call).await?.into_iter().map(|(name, schedule)| render_schedule(name, schedule)).collect();
    call.large_reply(Schedules { schedules }).await
}

pub(super) async fn get_schedule(call: &mut Call<'_>, _: Empty) -> Reply<Schedule> {
    let (name, schedule) = all(call).await?.remove_entry(call.item).ok_or(Error::ScheduleNotFound)?;
    reply(200, render_schedule(name, schedule))
}

pub(super) async fn put_schedule(call: &mut Call<'_>, given: NewSchedule) -> Reply<Schedule> {
    call.require(&[Scope::Send])?;
    let content = Content {
        priority: given.priority.unwrap_or(0).try_into().unwrap_or(u8::MAX),
        group: given.group,
        unique_key: given.unique_key,
        attributes: given.attributes,
        ..decode_body(given.body, given.encoding)?
    };
    let time_zone = given.time_zone.unwrap_or_else(|| "UTC".to_owned());
    let definition = Definition { cron: given.cron, time_zone, content, ttl_seconds: given.ttl_seconds };
    let name = call.item.to_owned();
    let Response::Schedule(schedule, created) =
        call.run(Request::PutSchedule(name.clone(), Box::new(definition))).await?
    else {
        return Err(Problem::unexpected());
    };
    reply(if created { 201 } else { 200 }, render_schedule(name, *schedule))
}

pub(super) async fn delete_schedule(call: &mut Call<'_>, _: Empty) -> Reply<Empty> {
    call.run(Request::Manage(Manage::DeleteSchedule(call.item.to_owned()))).await?;
    no_content()
}
