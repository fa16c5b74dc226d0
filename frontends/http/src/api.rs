//! The JSON API, the probes and the metrics.
//!
//! One table has all routes, with the types of their parameters, bodies and answers. The router and the OpenAPI
//! document are made from it, and each request is checked against it. So the three cannot disagree.
//!
//! | file | contents |
//! |---|---|
//! | `routes` | the table |
//! | `requests`, `answers` | the types of parameters, bodies and answers |
//! | `schema` | their JSON Schemas, and the check of a value |
//! | `handlers` | translate checked requests into operations, and results into JSON |
//! | `appends` | types and handlers of the routes that append |
//! | `search` | the same three for the records of a whole channel |
//! | `events`, `offsets`, `jobs` | the same for event streams, committed offsets and workers |
//! | `openapi` | the document |

mod answers;
mod appends;
mod events;
mod handlers;
mod jobs;
mod offsets;
mod openapi;
mod requests;
pub(super) mod routes;
pub(super) mod schema;
mod search;

use std::sync::{Arc, OnceLock};

use axum::Router;
use axum::body::Bytes;
use axum::extract::{FromRequestParts as _, Query, RawPathParams, Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, Method, StatusCode, header};
use axum::response::Response;
use axum::routing::{MethodFilter, on};
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use super::caller::HttpCaller;
use super::guard::has_type;
use super::listener::PlaintextMarker;
use super::problem::{Problem, Refusal};
use super::{AdminState, Purpose};
use routes::{BYTES, JSON, Parsing, ROUTES, RequiredAccess, Route, RouteHandler};
use schema::SchemaFn;

/// A request that agrees with its route.
pub(super) struct Call {
    caller: HttpCaller,
    /// The parameters of path and query.
    parameters: Value,
    body: Value,
    /// The body, unless the route has [`Parsing::BySchema`].
    bytes: Bytes,
    headers: HeaderMap,
}

impl Call {
    /// The parameters, as the type that the route names.
    fn parameters<T: DeserializeOwned>(&self) -> Result<T, Problem> {
        read(&self.parameters)
    }

    /// The body, as the type that the route names.
    fn body<T: DeserializeOwned>(&self) -> Result<T, Problem> {
        read(&self.body)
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
        let schema = Arc::new(OnceLock::new());
        let handler =
            move |State(state): State<AdminState>, request: Request| answer(route, schema, state, request);
        router = router.route(route.path, on(method, handler));
    }
    router
}

/// `schema` keeps that of the route's parameters, which takes longer to make than an append.
async fn answer(
    route: &'static Route,
    schema: Arc<OnceLock<Value>>,
    state: AdminState,
    request: Request,
) -> Result<Response, Problem> {
    let (mut parts, body) = request.into_parts();
    // The guard lets a request without TLS pass only if it is a probe from this machine.
    let is_local_probe = parts.extensions.get::<PlaintextMarker>().is_some();
    if let RouteHandler::Probe(serve) = route.serve
        && (route.needs == RequiredAccess::Nothing || is_local_probe)
    {
        return Ok(serve(state.observer).await);
    }

    let caller = HttpCaller::from_request_parts(&mut parts, &state).await?;
    match route.needs {
        RequiredAccess::Nothing => {}
        RequiredAccess::Viewing => drop(caller.viewing()?),
        RequiredAccess::Acting => drop(caller.acting()?),
    }

    let serve = match route.serve {
        RouteHandler::Probe(serve) => return Ok(serve(state.observer).await),
        RouteHandler::Call(serve) => serve,
    };
    let parameters =
        parameters(schema.get_or_init(|| schema::of_request(route.parameters)), &mut parts).await?;
    check_type(route, &caller, &parts.headers)?;

    let bytes = axum::body::to_bytes(body, usize::MAX).await.map_err(Problem::bug)?;
    let (body, bytes) = match route.body.filter(|_| route.parsing == Parsing::BySchema) {
        Some(describe) => (json_body(describe, &bytes)?, Bytes::new()),
        None => (Value::Null, bytes),
    };
    let waits = parameters.get("wait_ms").is_some_and(|wait| *wait != 0);
    let _place = if waits { caller.begin_wait()? } else { None };
    let answered = serve(Call { caller, parameters, body, bytes, headers: parts.headers }).await;
    answered.map_err(|problem| match parts.extensions.get::<HttpCaller>() {
        Some(caller) => caller.with_channel_names(problem),
        None => problem,
    })
}

/// Refuses what a form of another site could send, also from a browser that is too old for the checks of the guard.
fn check_type(route: &Route, caller: &HttpCaller, headers: &HeaderMap) -> Result<(), Refusal> {
    let has_cookie = caller.name().is_some() && !headers.contains_key(header::AUTHORIZATION);
    let is_refused = match route.parsing {
        Parsing::BySchema | Parsing::ByHandler => route.body.is_some(),
        Parsing::Never => (has_cookie || headers.contains_key(header::REFERER)) && !has_type(headers, BYTES),
    };
    if !is_refused || has_type(headers, JSON) {
        return Ok(());
    }

    let reason = format!("its `Content-Type` must be `{}`", if route.body.is_some() { JSON } else { BYTES });
    Err(Refusal::Malformed { status: StatusCode::UNSUPPORTED_MEDIA_TYPE, reason })
}

/// The parameters of path and query, as a checked object.
async fn parameters(schema: &Value, parts: &mut Parts) -> Result<Value, Problem> {
    let path = RawPathParams::from_request_parts(parts, &()).await;
    let path = path.map_err(|error| Problem::malformed(error.body_text()))?;
    let query = Query::<Vec<(String, String)>>::try_from_uri(&parts.uri);
    let Query(query) = query.map_err(|error| Problem::malformed(error.body_text()))?;
    let mut parameters = Map::new();

    for (name, text) in path.iter().chain(query.iter().map(|(name, text)| (name.as_str(), text.as_str()))) {
        if let Some(Value::Array(earlier)) = parameters.get_mut(name) {
            earlier.push(text.into());
        } else if parameters.insert(name.to_owned(), schema::parse(schema, name, text)).is_some() {
            return Err(Problem::malformed("it has a parameter twice"));
        }
    }

    let parameters = Value::Object(parameters);
    schema::check(schema, &parameters, "parameters").map_err(Problem::malformed)?;
    Ok(parameters)
}

fn json_body(describe: SchemaFn, bytes: &[u8]) -> Result<Value, Problem> {
    let body = serde_json::from_slice(bytes)
        .map_err(|error| Problem::malformed(format!("its body is not JSON: {error}")))?;
    schema::check(&schema::of_request(describe), &body, "body").map_err(Problem::malformed)?;
    Ok(body)
}

pub(super) async fn unknown_path(caller: HttpCaller) -> Problem {
    let next = match caller.state().purpose {
        Purpose::Everything => "/openapi.json lists all paths",
        Purpose::Probes => "this address has only /healthz, /readyz and /metrics",
    };
    caller.viewing().err().unwrap_or_else(|| Refusal::Missing { what: "such path".to_owned(), next }.into())
}

pub(super) async fn unknown_method(method: Method) -> Problem {
    let reason = format!("this path does not support {method}: the header `Allow` lists the methods");
    Refusal::Malformed { status: StatusCode::METHOD_NOT_ALLOWED, reason }.into()
}
