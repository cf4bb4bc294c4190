//! What the OpenAPI document needs to know of an endpoint.

use utoipa::ToSchema;
use utoipa::openapi::{RefOr, Schema};

pub(super) struct Description {
    pub id: &'static str,
    pub summary: &'static str,
    pub input: fn() -> Schemas,
    pub output: fn() -> Schemas,
    pub statuses: &'static [u16],
}

/// A type's name and schema, followed by those it refers to.
pub(super) type Schemas = Vec<(String, RefOr<Schema>)>;

pub(super) fn schemas<T: ToSchema>() -> Schemas {
    let mut schemas = vec![(T::name().into_owned(), T::schema())];
    T::schemas(&mut schemas);
    schemas
}
