//! What a page gets, and what it returns: [`Visit`] with its [`Fields`], and [`Page`] or [`Outcome`].

use std::fmt::Display;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use axum::http::HeaderValue;
use maud::Html;

use super::plots;
use crate::caller::HttpCaller;
use crate::problem::{Problem, Refusal};

/// One request for a page.
pub(super) struct Visit {
    pub(super) caller: HttpCaller,
    /// The name of the page in its address.
    pub(super) page: &'static str,
    pub(super) fields: Fields,
    pub(super) plots: Arc<plots::Cache>,
}

impl Visit {
    /// The address of this page, with other values for some fields.
    pub(super) fn link_with(&self, changed: &[(&str, &str)]) -> String {
        // A form may have a password, which must never get into an address.
        let kept = self.fields.pairs.iter().filter(|(name, _)| {
            (!self.fields.is_form || name == "name")
                && name != "done"
                && changed.iter().all(|(other, _)| other != name)
        });
        let kept = kept.map(|(name, value)| (name.as_str(), value.as_str()));
        link(self.page, &kept.chain(changed.iter().copied()).collect::<Vec<_>>())
    }
}

/// The fields of an address or of a form. A missing one is empty.
pub(super) struct Fields {
    pairs: Vec<(String, String)>,
    is_form: bool,
}

impl Fields {
    pub(super) const fn of_address(pairs: Vec<(String, String)>) -> Self {
        Self { pairs, is_form: false }
    }

    pub(super) const fn of_form(pairs: Vec<(String, String)>) -> Self {
        Self { pairs, is_form: true }
    }

    /// All values of a field.
    pub(super) fn all<'a>(&'a self, name: &str) -> impl Iterator<Item = &'a str> {
        self.pairs.iter().filter(move |(found, _)| found == name).map(|(_, value)| value.as_str())
    }

    pub(super) fn text(&self, name: &str) -> &str {
        self.all(name).next().unwrap_or_default()
    }

    /// What the operator typed into a form that was refused. So a link cannot fill in a form.
    pub(super) fn typed(&self, name: &str) -> Option<&str> {
        self.all(name).next().filter(|_| self.is_form)
    }

    /// Whether the operator ticked this box in a form that was refused.
    pub(super) fn is_ticked(&self, name: &str, value: &str) -> bool {
        self.is_form && self.all(name).any(|found| found == value)
    }

    /// A number that may be missing.
    pub(super) fn optional<T: FromStr<Err: Display>>(&self, name: &str) -> Result<Option<T>, Problem> {
        let text = Some(self.text(name).trim()).filter(|text| !text.is_empty());
        text.map(|text| number(name, text)).transpose()
    }

    /// A number that must be there.
    pub(super) fn number<T: FromStr<Err: Display>>(&self, name: &str) -> Result<T, Problem> {
        number(name, self.text(name).trim())
    }
}

/// Parses `text`, which is a part of the field `name`.
pub(super) fn number<T: FromStr<Err: Display>>(name: &str, text: &str) -> Result<T, Problem> {
    text.parse().map_err(|error| Problem::malformed(format!("`{name}` must be a whole number ({error})")))
}

/// The address of a page. It leaves out empty fields.
pub(super) fn link(page: &str, fields: &[(&str, &str)]) -> String {
    let mut address = if page == "overview" { "/".to_owned() } else { format!("/console/{page}") };
    for (place, (name, value)) in fields.iter().filter(|(_, value)| !value.is_empty()).enumerate() {
        address.push(if place == 0 { '?' } else { '&' });
        encode(&mut address, name);
        address.push('=');
        encode(&mut address, value);
    }
    address
}

fn encode(address: &mut String, text: &str) {
    for byte in text.bytes() {
        if byte.is_ascii_alphanumeric() || b"-._".contains(&byte) {
            address.push(byte.into());
        } else {
            address.push_str(&format!("%{byte:02X}"));
        }
    }
}

/// The result of `work`, or an error after `seconds`. So one node that hangs does not hold up a page.
pub(super) async fn within<T>(
    seconds: u64,
    work: impl Future<Output = Result<T, Problem>>,
) -> Result<T, Problem> {
    tokio::time::timeout(Duration::from_secs(seconds), work)
        .await
        .unwrap_or_else(|_| Err(Refusal::Slow { seconds }.into()))
}

/// The contents of a page, without the frame.
pub(super) struct Page {
    pub(super) title: String,
    /// From top to bottom. A stream keeps those with an id current.
    pub(super) parts: Vec<(Option<&'static str>, Html)>,
    /// Whether it only explains an error.
    pub(super) has_failed: bool,
}

impl Page {
    pub(super) fn new(title: impl Into<String>) -> Self {
        Self { title: title.into(), parts: Vec::new(), has_failed: false }
    }

    /// Adds a part that never changes. Forms belong here.
    pub(super) fn fixed(mut self, markup: Html) -> Self {
        self.parts.push((None, markup));
        self
    }

    /// Adds a region. Several logins of one user share it, so it must not have the token of a form.
    pub(super) fn live(mut self, id: &'static str, inner: Html) -> Self {
        self.parts.push((Some(id), region(id, inner)));
        self
    }

    /// Adds the reason why a form was refused, below the heading.
    pub(super) fn with_refusal(mut self, refusal: Html) -> Self {
        self.parts.insert(self.parts.len().min(1), (None, refusal));
        self
    }
}

/// The element that a stream replaces.
pub(super) fn region(id: &'static str, inner: Html) -> Html {
    Html::from_already_escaped(format!("<div id=\"{id}\">{}</div>", inner.into_string()))
}

/// What follows a form.
pub(super) enum Outcome {
    /// The change is made. The browser goes to this address.
    Go(String),
    /// The same after a login or a logout, with the value of `Set-Cookie`.
    GoWithCookie(String, HeaderValue),
    /// Nothing has changed yet. This page asks for a confirmation.
    Confirm(Page),
}
