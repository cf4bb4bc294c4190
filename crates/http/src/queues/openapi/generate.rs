//! Generates the OpenAPI document from the table of endpoints and the schemas that `utoipa` derives.

use crate::queues::description::{Schemas, schemas};
use crate::queues::endpoints::{ENDPOINTS, Endpoint};
use crate::queues::problem::{KINDS, ProblemDetails};
use serde_json::{Value, json};

#[test]
fn served_document_describes_the_endpoints() {
    let generated = format!("{}\n", document());
    if std::env::var_os("HIGHWATER_WRITE_OPENAPI").is_some() {
        return std::fs::write("src/queues/openapi/openapi.json", generated).expect("the document is written");
    }
    assert!(generated == super::DOCUMENT, "run `HIGHWATER_WRITE_OPENAPI=1 cargo test -p highwater-http --lib openapi`");
}

fn document() -> Value {
    let mut paths = json!({});
    let mut components = json!({"securitySchemes": {"key": {"type": "http", "scheme": "bearer"}}});
    for (status, kinds) in KINDS {
        let media_type = register(schemas::<ProblemDetails>(), &mut components);
        components["responses"][format!("Error{status}")] = json!({
            "description": Vec::from_iter(kinds.iter().map(|kind| kind.name())).join(", "),
            "content": {"application/problem+json": media_type},
        });
    }
    for endpoint in ENDPOINTS {
        paths[endpoint.path][endpoint.method.to_lowercase()] = operation(endpoint, &mut components);
    }
    json!({
        "openapi": "3.1.0",
        "info": {"title": "Highwater queues", "version": "1"},
        "security": [{"key": []}],
        "paths": paths,
        "components": components,
    })
}

/// Adds schemas to the components, and returns a media type that refers to the first.
fn register(schemas: Schemas, components: &mut Value) -> Value {
    for (name, schema) in &schemas {
        components["schemas"][name] = json!(schema);
    }
    let (first_name, _) = &schemas[0];
    json!({"schema": {"$ref": format!("#/components/schemas/{first_name}")}})
}

fn operation(endpoint: &Endpoint, components: &mut Value) -> Value {
    let scopes = Vec::from_iter(endpoint.scopes.iter().map(|scope| scope.name())).join(" or ");
    let mut operation = json!({"operationId": endpoint.description.id, "summary": endpoint.description.summary.trim(), "description": format!("Scope: {scopes}.")});
    let input_schemas = (endpoint.description.input)();
    let (_, input_schema) = &input_schemas[0];
    let input = json!(input_schema);
    let mut parameters = parameters(endpoint);
    if matches!(endpoint.method, "GET" | "DELETE") {
        let fields = input["properties"].as_object().into_iter().flatten();
        parameters.extend(fields.map(|(name, schema)| json!({"name": name, "in": "query", "schema": schema})));
    } else {
        let media_type = register(input_schemas, components);
        let content = json!({"application/json": media_type});
        operation["requestBody"] = json!({"required": input["required"].is_array(), "content": content});
    }
    operation["parameters"] = parameters.into();
    for status in endpoint.description.statuses {
        let mut response = json!({"description": "Success.", "headers": {
            "Request-Id": {"schema": {"type": "string"}},
            "Spool-Epoch": {"schema": {"type": "integer"}, "description": "Rises when the primary changes."},
            "Highwater-Durability": {"schema": {"type": "string"}, "description": "After a write: `synced=2, of=3`."},
        }});
        if *status != 204 {
            response["content"]["application/json"] = register((endpoint.description.output)(), components);
        }
        operation["responses"][status.to_string()] = response;
    }
    for (status, _) in KINDS {
        operation["responses"][status.to_string()] = json!({"$ref": format!("#/components/responses/Error{status}")});
    }
    operation
}

fn parameters(endpoint: &Endpoint) -> Vec<Value> {
    let mut parameters = Vec::new();
    let names = endpoint.path.split('/').filter_map(|segment| segment.strip_prefix('{')?.strip_suffix('}'));
    for name in names {
        let schema = json!({"type": "string", "pattern": "^[A-Za-z0-9_-][A-Za-z0-9_.-]{0,79}$"});
        parameters.push(json!({"name": name, "in": "path", "required": true, "schema": schema}));
    }
    parameters.push(optional("query", "account", "Act for this account. Needs the admin scope."));
    parameters.push(optional("header", "Request-Id", "Returned in the response."));
    if endpoint.method != "GET" {
        parameters.push(optional("header", "Prefer", "`wait=N`: seconds that a write waits for confirmations."));
    }
    if endpoint.description.id == "send" {
        parameters.push(optional("header", "Idempotency-Key", "The same as `key`."));
    }
    parameters
}

/// An optional string parameter.
fn optional(location: &str, name: &str, description: &str) -> Value {
    json!({"name": name, "in": location, "description": description, "schema": {"type": "string"}})
}
