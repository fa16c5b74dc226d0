//! The JSON API, the probes and the metrics.
//!
//! One table has all routes, with the schemas of their parameters, bodies and answers. The router and the OpenAPI
//! document are made from it, and each request is checked against it. So the three cannot disagree.
//!
//! | file | contents |
//! |---|---|
//! | `routes` | the table |
//! | `schema` | the part of JSON Schema that the table needs, and the check of a value |
//! | `shapes`, `health_shapes`, `queue_shapes` | the schemas of bodies and answers |
//! | `handlers` | translate checked requests into operations, and results into JSON |
//! | `openapi` | the document |

mod handlers;
mod health_shapes;
mod openapi;
mod queue_shapes;
pub(super) mod routes;
pub(super) mod schema;
pub(super) mod shapes;

use axum::Router;
use axum::body::Bytes;
use axum::extract::{FromRequest as _, FromRequestParts as _, Query, RawPathParams, Request, State};
use axum::http::request::Parts;
use axum::http::{Method, StatusCode};
use axum::response::Response;
use axum::routing::{MethodFilter, on};
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use super::guard::has_type;
use super::listener::LacksTls;
use super::problem::{Problem, Refusal};
use super::visitor::Visitor;
use super::{AdminState, Purpose};
use routes::{JSON, Needs, ROUTES, Route, Serve};
use schema::Schema;

/// A request that agrees with its route.
pub(super) struct Call {
    visitor: Visitor,
    /// The parameters of path and query.
    arguments: Value,
    body: Value,
}

impl Call {
    /// A parameter. Read an optional one as an `Option`.
    fn get<T: DeserializeOwned>(&self, name: &str) -> Result<T, Problem> {
        read(self.arguments.get(name).unwrap_or(&Value::Null))
    }

    /// A required parameter that is a text.
    fn text(&self, name: &str) -> &str {
        self.arguments.get(name).and_then(Value::as_str).unwrap_or_default()
    }

    /// A field of the body. Read an optional one as an `Option`.
    fn field<T: DeserializeOwned>(&self, name: &str) -> Result<T, Problem> {
        read(self.body.get(name).unwrap_or(&Value::Null))
    }
}

fn read<T: DeserializeOwned>(value: &Value) -> Result<T, Problem> {
    T::deserialize(value).map_err(|error| Problem::malformed(error.to_string()))
}

fn served(purpose: Purpose) -> impl Iterator<Item = &'static Route> {
    let is_probe = |route: &Route| matches!(route.path, "/healthz" | "/readyz" | "/metrics");
    ROUTES.iter().filter(move |route| purpose == Purpose::Everything || is_probe(route))
}

pub(super) fn router(purpose: Purpose) -> Router<AdminState> {
    let mut router = Router::new();
    for route in served(purpose) {
        let method = Method::from_bytes(route.method.as_bytes()).ok();
        // A test asks every route.
        let Some(method) = method.and_then(|method| MethodFilter::try_from(method).ok()) else { continue };
        let handler = move |State(state): State<AdminState>, request: Request| answer(route, state, request);
        router = router.route(route.path, on(method, handler));
    }
    router
}

async fn answer(route: &'static Route, state: AdminState, request: Request) -> Result<Response, Problem> {
    let (mut parts, body) = request.into_parts();
    // The guard lets a request without TLS pass only if it is a probe from this machine.
    let is_local_probe = parts.extensions.get::<LacksTls>().is_some();
    if let Serve::Probe(serve) = route.serve
        && (route.needs == Needs::Nothing || is_local_probe)
    {
        return Ok(serve(state.broker).await);
    }
    let visitor = Visitor::from_request_parts(&mut parts, &state).await?;
    match route.needs {
        Needs::Nothing => {}
        Needs::Viewing => drop(visitor.viewing()?),
        Needs::Acting => drop(visitor.acting()?),
    }
    let serve = match route.serve {
        Serve::Probe(serve) => return Ok(serve(state.broker).await),
        Serve::Call(serve) => serve,
    };
    let arguments = arguments(route, &mut parts).await?;
    let body = match &route.body {
        Some(schema) => json_body(schema, Request::from_parts(parts, body)).await?,
        None => Value::Null,
    };
    serve(Call { visitor, arguments, body }).await
}

/// The parameters of path and query, as a checked object.
async fn arguments(route: &Route, parts: &mut Parts) -> Result<Value, Problem> {
    let path = RawPathParams::from_request_parts(parts, &()).await;
    let path = path.map_err(|error| Problem::malformed(error.body_text()))?;
    let query = Query::<Vec<(String, String)>>::try_from_uri(&parts.uri);
    let Query(query) = query.map_err(|error| Problem::malformed(error.body_text()))?;
    let mut arguments = Map::new();
    for (name, text) in path.iter().chain(query.iter().map(|(name, text)| (name.as_str(), text.as_str()))) {
        let field = route.parameters.iter().find(|field| field.name == name);
        let value = field.map_or(Value::Null, |field| field.schema.parse(text));
        if arguments.insert(name.to_owned(), value).is_some() {
            return Err(Problem::malformed("it has a parameter twice"));
        }
    }
    let arguments = Value::Object(arguments);
    Schema::Object(route.parameters).check(&arguments, "parameters").map_err(Problem::malformed)?;
    Ok(arguments)
}

async fn json_body(schema: &Schema, request: Request) -> Result<Value, Problem> {
    // A form of another site cannot have this type.
    if !has_type(request.headers(), JSON) {
        let reason = format!("its `Content-Type` must be `{JSON}`");
        return Err(Refusal::Malformed { status: StatusCode::UNSUPPORTED_MEDIA_TYPE, reason }.into());
    }
    let bytes =
        Bytes::from_request(request, &()).await.map_err(|error| Problem::malformed(error.body_text()))?;
    let body = serde_json::from_slice(&bytes)
        .map_err(|error| Problem::malformed(format!("its body is not JSON: {error}")))?;
    schema.check(&body, "body").map_err(Problem::malformed)?;
    Ok(body)
}

pub(super) async fn unknown_path(visitor: Visitor) -> Problem {
    let next = match visitor.state().purpose {
        Purpose::Everything => "/openapi.json lists all paths",
        Purpose::Probes => "this address has only /healthz, /readyz and /metrics",
    };
    visitor.viewing().err().unwrap_or_else(|| Refusal::Missing { what: "such path".to_owned(), next }.into())
}

pub(super) async fn unknown_method(method: Method) -> Problem {
    let reason = format!("this path does not support {method}: the header `Allow` lists the methods");
    Refusal::Malformed { status: StatusCode::METHOD_NOT_ALLOWED, reason }.into()
}
