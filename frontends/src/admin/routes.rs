//! The routes of admin HTTP. The router and the OpenAPI document are made from this table.

use axum::Json;
use axum::Router;
use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use axum::routing::{MethodRouter, get};
use serde::Serialize;
use serde_json::{Value, json};

use super::AdminState;
use super::{openapi, page};
use crate::log_lines::LOG_LINES;

/// One route. The method is always `GET`, because admin HTTP changes nothing.
pub(super) struct Route {
    pub(super) path: &'static str,
    /// The operation id in the OpenAPI document.
    pub(super) operation: &'static str,
    /// A description for the OpenAPI document and `docs/operations/admin.md`.
    pub(super) summary: &'static str,
    /// The possible responses: status, content type, description.
    pub(super) answers: &'static [(u16, &'static str, &'static str)],
    serve: fn() -> MethodRouter<AdminState>,
}

const JSON: &str = "application/json";
/// Content type of Prometheus's text format.
pub(super) const PROMETHEUS: &str = "text/plain; version=0.0.4";

pub(super) const ROUTES: &[Route] = &[
    Route {
        path: "/",
        operation: "page",
        summary: "The state of the cluster, as a page for browsers.",
        answers: &[
            (200, page::HTML, "The page, if `Accept` lists HTML."),
            (404, JSON, "`Accept` does not list HTML; the answer lists the other paths."),
        ],
        serve: || get(page::serve),
    },
    Route {
        path: "/healthz",
        operation: "health",
        summary: "Whether the process runs. For readiness see /readyz.",
        answers: &[(200, JSON, "The process runs.")],
        serve: || get(health),
    },
    Route {
        path: "/readyz",
        operation: "readiness",
        summary: "Whether the node is ready: all its replicas count, so another node may be stopped. Also shows the progress.",
        answers: &[
            (
                200,
                JSON,
                "Each replica that the node should have is a voter, or a learner if intended, and has all committed entries.",
            ),
            (503, JSON, "The node is not ready; the response lists what is missing."),
        ],
        serve: || get(readiness),
    },
    Route {
        path: "/metrics",
        operation: "metrics",
        summary: "All metrics, for Prometheus.",
        answers: &[(200, PROMETHEUS, "The metrics in Prometheus's text format.")],
        serve: || get(metrics_page),
    },
    Route {
        path: "/v1/cluster",
        operation: "cluster",
        summary: "Nodes, channels, and the groups and logs of this node, as this node knows them.",
        answers: &[(200, JSON, "The cluster as this node knows it."), (503, JSON, "The node is starting.")],
        serve: || get(cluster),
    },
    Route {
        path: "/openapi.json",
        operation: "openapi",
        summary: "This description.",
        answers: &[(200, JSON, "An OpenAPI 3.1 document.")],
        serve: || get(description),
    },
];

pub(super) fn router(state: AdminState) -> Router {
    ROUTES
        .iter()
        .fold(Router::new(), |router, route| router.route(route.path, (route.serve)()))
        .fallback(unknown)
        .method_not_allowed_fallback(method_not_allowed)
        .with_state(state)
}

async fn health(State(state): State<AdminState>) -> Json<Value> {
    Json(json!({ "status": "alive", "node": state.broker.node(), "version": env!("CARGO_PKG_VERSION") }))
}

/// An answer with the id of this process. So a tool that has started a node notices if another one has its port.
#[derive(Serialize)]
struct OfProcess<T> {
    pid: u32,
    #[serde(flatten)]
    answer: T,
}

async fn readiness(State(state): State<AdminState>) -> Response {
    let readiness = state.broker.readiness().await;
    let status = if readiness.ready { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    (status, Json(OfProcess { pid: std::process::id(), answer: readiness })).into_response()
}

async fn metrics_page(State(state): State<AdminState>) -> Response {
    ([(header::CONTENT_TYPE, PROMETHEUS)], state.broker.metrics_page(LOG_LINES.lost()).await).into_response()
}

async fn cluster(State(state): State<AdminState>) -> Response {
    match state.broker.cluster() {
        Some(view) => Json(view).into_response(),
        None => {
            problem(StatusCode::SERVICE_UNAVAILABLE, "the node is starting: retry when /readyz returns 200")
        }
    }
}

async fn description() -> Json<Value> {
    Json(openapi::document())
}

async fn unknown() -> Response {
    let paths: Vec<_> = ROUTES.iter().map(|route| route.path).collect();
    problem(StatusCode::NOT_FOUND, &format!("unknown path; the paths are {}", paths.join(", ")))
}

async fn method_not_allowed() -> Response {
    problem(StatusCode::METHOD_NOT_ALLOWED, "admin HTTP only supports GET")
}

pub(super) fn problem(status: StatusCode, message: &str) -> Response {
    (status, Json(json!({ "error": message }))).into_response()
}
