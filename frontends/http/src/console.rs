//! The console: pages for operators, which every node serves for the whole cluster.
//!
//! 1. `pages` has one function for each page, and one for each form. They get their data from
//!    [`super::operations`], which also checks login and permissions.
//! 2. `layout` puts the verdict and the navigation around a page. An error is a page too, so it also has them.
//! 3. The script opens a `stream`, which renders the page again and sends the regions that have changed.
//!
//! A form is sent to its own address, with a token that works once. After a change the browser goes to another
//! page. After an error it gets the form again, with what the operator typed.
//!
//! Records and names are hostile. The templates escape every value, `contents` shows invisible characters, and
//! the policy in `guard` lets a browser run and load only the files in `assets`.

mod contents;
mod layout;
mod pages;
mod plots;
mod sign_on;
mod stream;
mod text;
mod verdict;
mod visit;
mod widgets;

use std::sync::Arc;

use axum::extract::rejection::FormRejection;
use axum::extract::{Path, Query};
use axum::http::{StatusCode, header};
use axum::response::{Html, IntoResponse as _, Redirect, Response};
use axum::routing::get;
use axum::{Extension, Form, Router};

use super::AdminState;
use super::caller::HttpCaller;
use super::problem::{Problem, Refusal};
use pages::{Kind, Route};
use visit::{Fields, Outcome, Page, Visit};

/// Path, content type and content of each file.
const ASSETS: [(&str, &str, &str); 3] = [
    ("/console/assets/console.css", "text/css; charset=utf-8", include_str!("console/assets/console.css")),
    (
        "/console/assets/console.js",
        "text/javascript; charset=utf-8",
        include_str!("console/assets/console.js"),
    ),
    ("/console/assets/icon.svg", "image/svg+xml", include_str!("console/assets/icon.svg")),
];

/// What all callers of a node share.
#[derive(Default)]
struct ConsoleCaches {
    feeds: Arc<stream::Feeds>,
    plots: Arc<plots::Cache>,
}

type Pairs = Vec<(String, String)>;

/// The routes of the console: `/`, and everything below `/console`.
pub(super) fn router() -> Router<AdminState> {
    let overview = |shared, caller, query| show(shared, caller, Path("overview".to_owned()), query);
    let mut router = Router::new()
        .route("/", get(overview))
        .route("/console", get(async || Redirect::to("/")))
        .route(sign_on::BEGIN_PATH, get(sign_on::begin))
        .route(tidelog_server::tokens::RETURN_PATH, get(sign_on::finish))
        .route("/console/{page}", get(show).post(submit))
        .route("/console/live/{page}", get(follow));

    for (path, content_type, content) in ASSETS {
        router =
            router.route(path, get(move || async move { ([(header::CONTENT_TYPE, content_type)], content) }));
    }
    router.layer(Extension(Arc::new(ConsoleCaches::default())))
}

impl ConsoleCaches {
    fn visit(&self, caller: HttpCaller, page: &str, fields: Fields) -> (&'static Route, Visit) {
        let route = pages::find(page);
        (route, Visit { caller, page: route.name, fields, plots: Arc::clone(&self.plots) })
    }
}

async fn show(
    Extension(shared): Extension<Arc<ConsoleCaches>>,
    caller: HttpCaller,
    Path(page): Path<String>,
    Query(query): Query<Pairs>,
) -> Response {
    let (route, visit) = shared.visit(caller, &page, Fields::of_address(query));
    respond(route, &visit, route.render(&visit), None).await
}

async fn follow(
    Extension(shared): Extension<Arc<ConsoleCaches>>,
    caller: HttpCaller,
    Path(page): Path<String>,
    Query(query): Query<Pairs>,
) -> Result<Response, Problem> {
    caller.viewing()?;
    let (route, visit) = shared.visit(caller, &page, Fields::of_address(query));
    Ok(stream::open(&shared.feeds, route, visit))
}

async fn submit(
    Extension(shared): Extension<Arc<ConsoleCaches>>,
    caller: HttpCaller,
    Path(page): Path<String>,
    form: Result<Form<Pairs>, FormRejection>,
) -> Response {
    let unreadable =
        |error: &FormRejection| Refusal::Malformed { status: error.status(), reason: error.body_text() };
    let readable = form.as_ref().map(drop).map_err(unreadable);
    let fields = Fields::of_form(form.map(|Form(pairs)| pairs).unwrap_or_default());
    let (route, visit) = shared.visit(caller, &page, fields);
    let changed = async {
        readable?;
        let Kind::Form(change) = route.kind else { return Err(Problem::malformed("this page has no form")) };
        visit.caller.check_form(visit.fields.text("token"))?;
        change(&visit).await
    };

    match changed.await {
        Ok(Outcome::Go(address)) => Redirect::to(&address).into_response(),
        Ok(Outcome::GoWithCookie(address, cookie)) => {
            ([(header::SET_COOKIE, cookie)], Redirect::to(&address)).into_response()
        }
        Ok(Outcome::Confirm(page)) => respond(route, &visit, std::future::ready(Ok(page)), None).await,
        Err(refused) => respond(route, &visit, route.render(&visit), Some(refused)).await,
    }
}

/// The whole document. `refused` says why the form of this page has changed nothing.
async fn respond(
    route: &Route,
    visit: &Visit,
    page: impl Future<Output = Result<Page, Problem>>,
    refused: Option<Problem>,
) -> Response {
    let (verdict, page) = tokio::join!(verdict::render(&visit.caller, route.is_overview()), page);
    let page = page.map_err(|problem| visit.caller.with_channel_names(problem));
    let refused = refused.map(|problem| visit.caller.with_channel_names(problem));
    let status = refused.as_ref().or(page.as_ref().err()).map_or(StatusCode::OK, |problem| problem.status);
    let page = match (page, refused) {
        (Ok(page), None) => page,
        (Ok(page), Some(refused)) => page.with_refusal(widgets::problem(&refused)),
        (Err(failed), refused) => pages::failure(visit, &refused.unwrap_or(failed)),
    };
    (status, Html(layout::document(route, visit, &verdict, &page).into_string())).into_response()
}
