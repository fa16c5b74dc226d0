//! The OpenAPI document, made from the table of routes.

use schemars::SchemaGenerator;
use serde_json::{Map, Value, json};

use super::routes::{BYTES, Content, EVENTS, JSON, PROMETHEUS, Parsing, ROUTES, RequiredAccess, Route};
use super::schema;
use crate::AdminState;
use crate::caller::AccessWithoutLogin;
use crate::problem::ErrorBody;

const ABOUT: &str = "Any node answers for the whole cluster. A number that is null is unknown, and never means 0. Later \
                     releases may add fields to answers. On a loopback address, states and lists need no login.";

const REFUSED: &str = "Nothing was done. 400, 408, 413, 415: the request is malformed, slow or large. 401: it needs a \
                       login. 403: a permission is missing, or the request comes from another site. 404: it names \
                       something unknown. 409: the channel exists, or was created again. 421: Host is unknown. \
                       412: the partition ends at another offset than If-Match names. \
                       422: the Idempotency-Key belongs to other records. 429: \
                       too many logins, event streams or waiting requests.";

const FAILED: &str =
    "503: nothing was done, so retry. 504: a change may have taken effect. 500: a bug, or a disk error.";

/// The document of one listener, which decides the name of the cookie, and where a login is optional.
pub(super) fn document(state: &AdminState) -> Value {
    let settings =
        schema::for_answers().with(|settings| settings.definitions_path = "/components/schemas".into());
    let mut paths = Map::new();
    let mut named = settings.into_generator();
    for route in ROUTES {
        if let Value::Object(methods) = paths.entry(route.path).or_insert_with(|| json!({})) {
            methods
                .insert(route.method.to_ascii_lowercase(), operation(route, state.without_login, &mut named));
        }
    }

    let error = json!({ JSON: { "schema": named.subschema_for::<ErrorBody<'_>>() } });
    json!({
        "openapi": "3.1.0",
        "info": { "title": "tidelog admin API", "version": env!("CARGO_PKG_VERSION"), "description": ABOUT },
        "paths": paths,
        "components": {
            "schemas": named.take_definitions(true),
            "responses": {
                "Refused": { "description": REFUSED, "content": error },
                "Failed": { "description": FAILED, "content": error },
            },
            "securitySchemes": {
                "basic": { "type": "http", "scheme": "basic", "description": "A user of the cluster." },
                "bearer": { "type": "http", "scheme": "bearer", "bearerFormat": "JWT", "description": "A token of the provider in oidc.issuer." },
                "session": { "type": "apiKey", "in": "cookie", "name": &*state.cookie, "description": "From POST /v1/session." },
            },
        },
    })
}

fn operation(route: &Route, without_login: AccessWithoutLogin, named: &mut SchemaGenerator) -> Value {
    let mut responses = Map::new();
    for (status, content) in route.answers {
        let description = if *status < 300 { "Success." } else { "The node is not ready." };
        let with = |kind: &str, schema: Value| {
            let content = json!({ kind: { "schema": schema } });
            json!({ "description": description, "content": content })
        };
        let response = match content {
            Content::Empty => json!({ "description": description }),
            Content::Metrics => with(PROMETHEUS, json!({ "type": "string" })),
            Content::Json(describe) => with(JSON, describe(named).to_value()),
            Content::Events(describe) => {
                with(EVENTS, json!({ "type": "string", "x-record": describe(named) }))
            }
        };
        responses.insert(status.to_string(), response);
    }

    responses.insert("4XX".to_owned(), json!({ "$ref": "#/components/responses/Refused" }));
    responses.insert("5XX".to_owned(), json!({ "$ref": "#/components/responses/Failed" }));
    let security = match (route.needs, without_login) {
        (RequiredAccess::Nothing, _) => json!([]),
        (_, AccessWithoutLogin::Anonymous) | (RequiredAccess::Viewing, AccessWithoutLogin::View) => {
            json!([{ "basic": [] }, { "bearer": [] }, { "session": [] }, {}])
        }
        (_, AccessWithoutLogin::Nothing) | (RequiredAccess::Acting, AccessWithoutLogin::View) => {
            json!([{ "basic": [] }, { "bearer": [] }, { "session": [] }])
        }
    };

    let mut operation = json!({
        "operationId": route.operation,
        "summary": route.summary,
        "security": security,
        "parameters": parameters(route),
        "responses": responses,
    });

    let typed = |describe| json!({ "required": true, "content": { JSON: { "schema": schema::of_request(describe) } } });
    let raw = || json!({ "content": { BYTES: { "schema": { "type": "string", "format": "binary" } } } });
    let body = route.body.map(typed).or_else(|| (route.parsing == Parsing::Never).then(raw));
    if let (Some(body), Some(operation)) = (body, operation.as_object_mut()) {
        operation.insert("requestBody".to_owned(), body);
    }
    operation
}

/// Those of the path in their order, then those of the query, then the headers.
fn parameters(route: &Route) -> Vec<Value> {
    let all = schema::of_request(route.parameters);
    let position = |name: &str| route.path.find(&format!("{{{name}}}"));
    let mut parameters = Vec::from_iter(schema::properties(&all));
    parameters.sort_by_key(|(name, _)| position(name).unwrap_or(usize::MAX));

    let described = parameters.into_iter().map(|(name, parameter)| {
        let mut own = parameter.as_object().cloned().unwrap_or_default();
        // A parameter can be missing, but not `null`.
        own.insert("type".to_owned(), schema::types(parameter).next().into());
        json!({
            "name": name,
            "in": if position(name).is_some() { "path" } else { "query" },
            "required": schema::texts(&all, "required").any(|required| required == name),
            "description": own.remove("description").unwrap_or_else(|| "".into()),
            "schema": own,
        })
    });

    let headers = route.headers.iter().map(|(name, about)| {
        json!({ "name": name, "in": "header", "required": false, "description": about, "schema": { "type": "string" } })
    });
    described.chain(headers).collect()
}
