//! The two addresses of a login at the OIDC provider. Browsers dictate their form:
//!
//! 1. A link begins the login, because `form-action 'self'` blocks a form that redirects to another site.
//! 2. The cookie of the flow is `Lax`, because the browser returns from another site.
//! 3. The answer is a page that refreshes. After a redirect, the browser would withhold the `Strict` cookie of the session.
//!
//! Not here: what the node asks the provider ([`tidelog_oidc::Console`]).

use std::sync::Arc;

use axum::Extension;
use axum::extract::Query;
use axum::http::{HeaderMap, header};
use axum::response::{AppendHeaders, Html, IntoResponse as _, Redirect, Response};
use maud::{DOCTYPE, html};
use tidelog_broker::{Random as _, SystemRandom};
use tidelog_oidc::{Console, FLOW_MAX};

use super::visit::{Fields, link};
use super::{ConsoleCaches, Pairs, respond};
use crate::caller::HttpCaller;
use crate::problem::Problem;
use tidelog_server::tokens::{RETURN_PATH, token_error, token_login};

pub(super) const BEGIN_PATH: &str = "/console/oidc/begin";
/// Longest address of a page to return to. It must fit into a cookie.
const NEXT_BYTES_MAX: usize = 2048;

/// The link that begins a login, if the console has a client. It names the host to which the browser will return, so that
/// this host sets the cookie.
pub(super) fn address(caller: &HttpCaller, next: &str) -> Option<String> {
    let console = caller.state().sign_on.get()?;
    let origin = console.redirect_uri().strip_suffix(RETURN_PATH)?;
    Some(format!("{origin}{}", link("oidc/begin", &[("next", next)])))
}

/// The page after a login. Anybody can write a link with `next`, so it must not lead to another site.
pub(super) fn own_page(next: &str) -> &str {
    let is_ours = next.starts_with("/console/") && next.bytes().all(|byte| byte.is_ascii_graphic());
    if is_ours && next.len() <= NEXT_BYTES_MAX { next } else { "/" }
}

pub(super) async fn begin(
    Extension(shared): Extension<Arc<ConsoleCaches>>,
    caller: HttpCaller,
    Query(query): Query<Pairs>,
) -> Response {
    let begun = async {
        let fields = Fields::of_address(query);
        let random = SystemRandom.number().map_err(Problem::bug)?;
        let begun = console(&caller)?.begin(own_page(fields.text("next")), random).await;
        let begun = begun.map_err(|error| token_error(&error))?;
        let cookie = caller.set_flow_cookie(&begun.cookie, FLOW_MAX.as_secs());
        Ok::<_, Problem>(([(header::SET_COOKIE, cookie)], Redirect::to(&begun.address)).into_response())
    };
    let begun = begun.await;
    or_login_form(&shared, caller, begun).await
}

pub(super) async fn finish(
    Extension(shared): Extension<Arc<ConsoleCaches>>,
    caller: HttpCaller,
    headers: HeaderMap,
    Query(query): Query<Pairs>,
) -> Response {
    let finished = async {
        let console = console(&caller)?;
        let cookie = caller.flow_cookie(&headers);
        let mut next = String::new();
        let verified = async {
            let (login, page) = console.finish(&cookie, &query).await.map_err(|error| token_error(&error))?;
            next = page;
            Ok(token_login(login))
        };
        let cookies = [caller.sign_on(Box::pin(verified)).await?, caller.set_flow_cookie("", 0)];
        let page = html! {
            (DOCTYPE)
            html lang="en" {
                head { meta http-equiv="refresh" content={ "0;url=" (next) }; title { "tidelog" } }
                body { a href=(next) { "Continue" } }
            }
        };
        let cookies = AppendHeaders(cookies.map(|cookie| (header::SET_COOKIE, cookie)));
        Ok::<_, Problem>((cookies, Html(page.into_string())).into_response())
    };
    let finished = finished.await;
    or_login_form(&shared, caller, finished).await
}

fn console(caller: &HttpCaller) -> Result<Arc<Console>, Problem> {
    caller.state().sign_on.get().ok_or_else(|| Problem::missing("page with this address"))
}

/// After a failure, the visitor can try again or use a password.
async fn or_login_form(
    shared: &ConsoleCaches,
    caller: HttpCaller,
    answer: Result<Response, Problem>,
) -> Response {
    let problem = match answer {
        Ok(response) => return response,
        Err(problem) => problem,
    };
    let (route, visit) = shared.visit(caller, "login", Fields::of_address(Vec::new()));
    respond(route, &visit, route.render(&visit), Some(problem)).await
}
