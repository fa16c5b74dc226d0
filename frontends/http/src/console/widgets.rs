//! The parts that several pages have: states, tables, lists with filter and pages, and forms.

use std::ops::Range;

use maud::{Html, html};
use tidelog_messages::protocol::{Event, GroupState, Level};
use tidelog_wire::ids::NodeId;
use tidelog_wire::lengths::wide;

use super::visit::{Page, Visit, link};
use super::{contents, text};
use crate::problem::Problem;

/// Rows on one page of a list.
pub(super) const ROWS: usize = 50;
/// The documentation. Browsers load it only when an operator follows a link.
pub(super) const DOCUMENTATION: &str = concat!(env!("CARGO_PKG_REPOSITORY"), "/tree/HEAD/docs");

/// The colour and the shape of a state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Tone {
    Good,
    Neutral,
    Warn,
    Bad,
    Lost,
}

impl Tone {
    pub(super) const fn class(self) -> &'static str {
        match self {
            Self::Good => "good",
            Self::Neutral => "neutral",
            Self::Warn => "warn",
            Self::Bad => "bad",
            Self::Lost => "lost",
        }
    }

    pub(super) const fn of_level(level: Level) -> Self {
        match level {
            Level::Healthy => Self::Good,
            Level::Degraded => Self::Warn,
            Level::Unavailable => Self::Bad,
            Level::DataLost => Self::Lost,
        }
    }

    pub(super) const fn of_group(state: GroupState) -> Self {
        match state {
            GroupState::Replicated => Self::Good,
            GroupState::UnderReplicated | GroupState::Unknown => Self::Warn,
            GroupState::Offline => Self::Bad,
            GroupState::Lost => Self::Lost,
        }
    }

    /// A word with this colour and shape.
    pub(super) fn state(self, word: &str) -> Html {
        html! { span class={ "state " (self.class()) } { (word) } }
    }

    /// A box with a message.
    pub(super) fn notice(self, message: &str) -> Html {
        html! { p class={ "notice " (self.class()) } { (prose(message)) } }
    }
}

pub(super) fn unknown() -> Html {
    html! { span.unknown { "unknown" } }
}

/// A value, or the word "unknown".
pub(super) fn known<T>(value: Option<T>, show: impl FnOnce(T) -> String) -> Html {
    value.map_or_else(unknown, |value| html! { (show(value)) })
}

pub(super) fn node(node: NodeId) -> String {
    format!("node {node}")
}

/// A message of a node. It may quote what a client chose. Text between backticks becomes code.
pub(super) fn prose(message: &str) -> Html {
    if !message.matches('`').count().is_multiple_of(2) {
        return contents::name(message);
    }
    html! {
        @for (place, part) in message.split('`').enumerate() {
            @if place % 2 == 1 { code { (contents::name(part)) } } @else { (contents::name(part)) }
        }
    }
}

/// An error, with a link to the page of its code.
pub(super) fn problem(problem: &Problem) -> Html {
    html! {
        p.notice.bad role="alert" {
            @if let Some(code) = problem.code {
                a href={ (DOCUMENTATION) "/errors/" (code) ".md" } { (code) } " " (prose(code.rest_of(&problem.message)))
            }
            @else { (prose(&problem.message)) }
        }
    }
}

/// A shell command with a button that copies it.
pub(super) fn command(command: &str) -> Html {
    html! { span.command { code { (contents::name(command)) } button.copy type="button" { "Copy" } } }
}

/// The heading of a page, below links to the pages above it.
pub(super) fn heading(above: &[(&str, String)], title: &str, actions: &Html) -> Html {
    html! {
        header {
            @if !above.is_empty() {
                p.crumbs { @for (name, address) in above { a href=(address) { (contents::name(name)) } " / " } }
            }
            h1 { (contents::name(title)) }
            @if !is_empty(actions) { div.actions { (actions) } }
        }
    }
}

/// A page that begins with its title as the [`heading`].
pub(super) fn page(above: &[(&str, String)], title: &str, actions: &Html) -> Page {
    Page::new(title).fixed(heading(above, title, actions))
}

/// The heading of a section, with a short explanation.
pub(super) fn section(title: &str, note: &str) -> Html {
    html! { header { h2 { (title) } @if !note.is_empty() { p { (prose(note)) } } } }
}

/// Some values side by side.
pub(super) fn facts(facts: &[(&str, Html)]) -> Html {
    html! { dl.card.facts { @for (name, value) in facts { div { dt { (name) } dd { (value) } } } } }
}

/// A column of a table.
#[derive(Clone, Copy)]
pub(super) enum Column<'a> {
    Text(&'a str),
    Number(&'a str),
    /// Numbers by which an operator can sort, the highest first: the title, and the value of `sort`.
    Sorted(&'a str, &'a str, &'a Visit),
    /// Links to forms.
    Actions,
}

/// `Html` has no method that borrows its text, so this makes a copy.
fn is_empty(part: &Html) -> bool {
    part.clone().into_string().is_empty()
}

/// A table, or the sentence `blank` if it has no rows.
pub(super) fn table(label: &str, columns: &[Column<'_>], rows: &Html, blank: &str) -> Html {
    if is_empty(rows) {
        return html! { p.card.blank { (prose(blank)) } };
    }

    let head = |column: &Column<'_>| match *column {
        Column::Text(title) => html! { th scope="col" { (title) } },
        Column::Number(title) => html! { th.number scope="col" { (title) } },
        Column::Actions => html! { th scope="col" { span.unseen { "Actions" } } },
        Column::Sorted(title, key, visit) => {
            let is_chosen = visit.fields.text("sort") == key;
            let address = visit.link_with(&[("sort", if is_chosen { "" } else { key }), ("page", "")]);
            html! {
                th.number scope="col" aria-sort=[is_chosen.then_some("descending")] {
                    a href=(address) title="Sort by this column" { (title) }
                }
            }
        }
    };
    // It scrolls on a narrow screen, so the keyboard must reach it.
    html! {
        div.card.table role="group" aria-label=(label) tabindex="0" {
            table { thead { tr { @for column in columns { (head(column)) } } } tbody { (rows) } }
        }
    }
}

/// A table of events.
pub(super) fn events<'a>(events: impl Iterator<Item = &'a Event>, blank: &str) -> Html {
    let rows = html! {
        @for event in events {
            tr data-key=(event.number) {
                td.faint { (text::time(event.time)) }
                td { (event.kind.name()) }
                td.prose { (prose(&event.text)) }
                td.faint { (contents::name(&event.actor.clone().unwrap_or_else(|| node(event.node)))) }
            }
        }
    };
    table("Events", &["Time (UTC)", "Kind", "Event", "By"].map(Column::Text), &rows, blank)
}

/// Whether a text contains what the operator typed into the filter, in any case.
pub(super) fn matcher(visit: &Visit) -> impl Fn(&str) -> bool + use<> {
    let wanted = visit.fields.text("filter").trim().to_lowercase();
    move |text| wanted.is_empty() || text.to_lowercase().contains(&wanted)
}

/// What an empty list says.
pub(super) fn blank<'a>(visit: &Visit, without_filter: &'a str) -> &'a str {
    if visit.fields.text("filter").is_empty() { without_filter } else { "Nothing matches the filter." }
}

/// The form that filters a list. `more` has further fields.
pub(super) fn filter(visit: &Visit, label: &str, more: &Html) -> Html {
    html! {
        form.filters action=(link(visit.page, &[])) role="search" {
            @for name in ["name", "sort"] {
                @if !visit.fields.text(name).is_empty() { (hidden(name, visit.fields.text(name))) }
            }
            div.field {
                label.unseen for="filter" { (label) }
                input #filter type="search" name="filter" placeholder=(label) value=(visit.fields.text("filter"));
            }
            (more)
            button { "Filter" }
        }
    }
}

/// One page of a list.
pub(super) struct Pager<'a> {
    visit: &'a Visit,
    /// The field with the number of the page, from 1.
    field: &'static str,
    number: usize,
    total: usize,
    pub(super) rows: Range<usize>,
}

impl<'a> Pager<'a> {
    /// The page that `field` names, or the nearest one that exists.
    pub(super) fn new(visit: &'a Visit, field: &'static str, total: usize, size: usize) -> Self {
        let number = visit.fields.text(field).parse().unwrap_or(1).clamp(1, total.div_ceil(size).max(1));
        Self { visit, field, number, total, rows: (number - 1) * size..total.min(number * size) }
    }

    pub(super) fn of<'b, T>(&self, all: &'b [T]) -> &'b [T] {
        all.get(self.rows.clone()).unwrap_or_default()
    }

    /// A [`table`] with the rows of this page, and the links to other pages.
    pub(super) fn table(&self, label: &str, columns: &[Column<'_>], rows: &Html, blank: &str) -> Html {
        html! { (table(label, columns, rows, blank)) (self.links()) }
    }

    /// The links to the pages before and after. Nothing if there are none.
    pub(super) fn links(&self) -> Html {
        let to = |number: usize| self.visit.link_with(&[(self.field, &number.to_string())]);
        let [first, last, total] =
            [self.rows.start + 1, self.rows.end, self.total].map(|n| text::count(wide(n)));
        html! {
            @if self.rows.len() < self.total {
                div.pager {
                    p { (first) " to " (last) " of " (total) }
                    @if self.number > 1 { a.button data-key="back" href=(to(self.number - 1)) { "Previous" } }
                    @if self.rows.end < self.total { a.button data-key="on" href=(to(self.number + 1)) { "Next" } }
                }
            }
        }
    }
}

/// The button that sends a form.
#[derive(Clone, Copy)]
pub(super) enum Button<'a> {
    Primary(&'a str),
    /// For a change that nobody can undo.
    Danger(&'a str),
}

/// The form of this page. `cancel` is the address of the way back.
pub(super) fn form(visit: &Visit, fields: &Html, button: Button<'_>, cancel: &str) -> Html {
    html! {
        form.card.form method="post" action=(link(visit.page, &[])) {
            (hidden("token", &visit.caller.form_token()))
            (fields)
            div.actions {
                @match button {
                    Button::Primary(label) => { button.primary { (label) } }
                    Button::Danger(label) => { button.danger { (label) } }
                }
                a.button href=(cancel) { "Cancel" }
            }
        }
    }
}

/// A page that has only a [`form`]. The way back leads to the last page `above`, or to the overview.
pub(super) fn form_page(
    visit: &Visit,
    above: &[(&str, String)],
    title: &str,
    fields: &Html,
    button: Button<'_>,
) -> Page {
    let cancel = above.last().map_or("/", |(_, address)| address.as_str());
    page(above, title, &html! {}).fixed(form(visit, fields, button, cancel))
}

pub(super) fn hidden(name: &str, value: &str) -> Html {
    html! { input type="hidden" name=(name) value=(value); }
}

/// A field of a form with its label.
#[derive(Clone, Copy, Default)]
pub(super) struct Field<'a> {
    pub(super) name: &'a str,
    pub(super) label: &'a str,
    pub(super) hint: &'a str,
    /// Its value, unless the operator has typed another.
    pub(super) value: &'a str,
    pub(super) placeholder: &'a str,
    pub(super) is_required: bool,
}

impl<'a> Field<'a> {
    pub(super) fn new(name: &'a str, label: &'a str, hint: &'a str) -> Self {
        Self { name, label, hint, ..Self::default() }
    }

    pub(super) const fn required(self) -> Self {
        Self { is_required: true, ..self }
    }

    pub(super) const fn value(self, value: &'a str) -> Self {
        Self { value, ..self }
    }

    pub(super) const fn placeholder(self, placeholder: &'a str) -> Self {
        Self { placeholder, ..self }
    }

    pub(super) fn text(self, visit: &Visit) -> Html {
        self.input("text", "off", self.shown(visit))
    }

    pub(super) fn number(self, visit: &Visit) -> Html {
        self.input("number", "off", self.shown(visit))
    }

    /// An `input` of any type. For a password, `value` is empty.
    pub(super) fn input(self, kind: &str, autocomplete: &str, value: &str) -> Html {
        self.labelled(&html! {
            input id=(self.id()) type=(kind) name=(self.name) value=(value) required[self.is_required]
                placeholder=(self.placeholder) aria-describedby=[self.hint_id()] autocomplete=(autocomplete)
                autocapitalize="none" spellcheck="false";
        })
    }

    pub(super) fn lines(self, visit: &Visit, rows: u32) -> Html {
        self.labelled(&html! {
            textarea id=(self.id()) name=(self.name) rows=(rows) placeholder=(self.placeholder)
                aria-describedby=[self.hint_id()] spellcheck="false" { "\n" (self.shown(visit)) }
        })
    }

    /// A choice among values with their labels.
    pub(super) fn choice(self, visit: &Visit, options: &[(impl AsRef<str>, impl AsRef<str>)]) -> Html {
        self.labelled(&html! {
            select id=(self.id()) name=(self.name) aria-describedby=[self.hint_id()] {
                @for (value, label) in options {
                    option value=(value.as_ref()) selected[value.as_ref() == self.shown(visit)] { (label.as_ref()) }
                }
            }
        })
    }

    fn shown<'b>(&'b self, visit: &'b Visit) -> &'b str {
        visit.fields.typed(self.name).unwrap_or(self.value)
    }

    fn id(self) -> String {
        format!("field-{}", self.name)
    }

    fn hint_id(self) -> Option<String> {
        (!self.hint.is_empty()).then(|| format!("hint-{}", self.name))
    }

    fn labelled(self, control: &Html) -> Html {
        html! {
            div.field {
                label for=(self.id()) { (self.label) }
                (control)
                @if let Some(id) = self.hint_id() { small id=(id) { (prose(self.hint)) } }
            }
        }
    }
}
