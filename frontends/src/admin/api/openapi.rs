//! The OpenAPI document, made from the table of routes.

use serde_json::{Map, Value, json};

use super::routes::{JSON, Needs, PROMETHEUS, ROUTES, Route};
use super::schema::{Field, Reader, Schema};
use super::shapes::ERROR;
use crate::admin::AdminState;
use crate::admin::visitor::WithoutLogin;

const ABOUT: &str = "Any node answers for the whole cluster. A number that is null is unknown, and never means 0. Later \
                     releases may add fields to answers. On a loopback address, states and lists need no login.";

const REFUSED: &str = "Nothing was done. 400, 408, 413, 415: the request is malformed, slow or large. 401: it needs a \
                       login. 403: a permission is missing, or the request comes from another site. 404: it names \
                       something unknown. 409: the channel exists, or was created again. 421: Host is unknown. 429: \
                       too many logins.";

const FAILED: &str =
    "503: nothing was done, so retry. 504: a change may have taken effect. 500: a bug, or a disk error.";

/// The document of one listener, which decides the name of the cookie, and where a login is optional.
pub(super) fn document(state: &AdminState) -> Value {
    let (mut paths, mut named) = (Map::new(), Map::new());
    for route in ROUTES {
        if let Value::Object(methods) = paths.entry(route.path).or_insert_with(|| json!({})) {
            methods
                .insert(route.method.to_ascii_lowercase(), operation(route, state.without_login, &mut named));
        }
    }
    let error = content(ERROR, Reader::Client, &mut named);
    json!({
        "openapi": "3.1.0",
        "info": { "title": "tidelog admin API", "version": env!("CARGO_PKG_VERSION"), "description": ABOUT },
        "paths": paths,
        "components": {
            "schemas": named,
            "responses": {
                "Refused": { "description": REFUSED, "content": error },
                "Failed": { "description": FAILED, "content": error },
            },
            "securitySchemes": {
                "basic": { "type": "http", "scheme": "basic", "description": "A user of the cluster." },
                "session": { "type": "apiKey", "in": "cookie", "name": &*state.cookie, "description": "From POST /v1/session." },
            },
        },
    })
}

fn operation(route: &Route, without_login: WithoutLogin, named: &mut Map<String, Value>) -> Value {
    let mut responses = Map::new();
    for (status, schema) in route.answers {
        let description = if *status < 300 { "Success." } else { "The node is not ready." };
        let response = match schema {
            Some(schema) => {
                json!({ "description": description, "content": content(*schema, Reader::Client, named) })
            }
            None => json!({ "description": description }),
        };
        responses.insert(status.to_string(), response);
    }
    responses.insert("4XX".to_owned(), json!({ "$ref": "#/components/responses/Refused" }));
    responses.insert("5XX".to_owned(), json!({ "$ref": "#/components/responses/Failed" }));
    let parameter = |Field { name, schema, is_required, about }: &Field| {
        let place = if route.path.contains(&format!("{{{name}}}")) { "path" } else { "query" };
        let schema = schema.to_json(Reader::Node, named);
        json!({ "name": name, "in": place, "required": is_required, "description": about, "schema": schema })
    };
    let parameters: Vec<_> = route.parameters.iter().map(parameter).collect();
    let security = match (route.needs, without_login) {
        (Needs::Nothing, _) => json!([]),
        (_, WithoutLogin::Anonymous) | (Needs::Viewing, WithoutLogin::View) => {
            json!([{ "basic": [] }, { "session": [] }, {}])
        }
        (_, WithoutLogin::Nothing) | (Needs::Acting, WithoutLogin::View) => {
            json!([{ "basic": [] }, { "session": [] }])
        }
    };
    let mut operation = json!({
        "operationId": route.operation,
        "summary": route.summary,
        "security": security,
        "parameters": parameters,
        "responses": responses,
    });
    if let (Some(schema), Some(operation)) = (route.body, operation.as_object_mut()) {
        let body = json!({ "required": true, "content": content(schema, Reader::Node, named) });
        operation.insert("requestBody".to_owned(), body);
    }
    operation
}

fn content(schema: Schema, reader: Reader, named: &mut Map<String, Value>) -> Value {
    let kind = if matches!(schema, Schema::Text) { PROMETHEUS } else { JSON };
    json!({ kind: { "schema": schema.to_json(reader, named) } })
}
