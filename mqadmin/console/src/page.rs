//! Building blocks of the web console's pages.

use std::time::Duration;

use maud::{DOCTYPE, Markup, Render, html};
use minimq_common::http::StatusCode;
use minimq_ops::failure::{Failure, FailureKind};
use minimq_ops::options::period::Period;
use minimq_ops::options::values::WrongValue;
use minimq_ops::output::text;
use minimq_ops::queries::ranking::Order;

use super::prose::{advice, problem, sentence, with_code_spans};

pub(super) const ROWS_PER_PAGE: usize = 50;
/// How long a page waits for optional data.
pub(super) const MAX_WAIT: Duration = Duration::from_secs(4);
const REFRESH_INTERVAL_S: u32 = 10;
const MAX_NOTICES: usize = 5;

const TABS: [(&str, &str); 10] = [
    ("/", "Overview"),
    ("/topics", "Topics"),
    ("/groups", "Groups"),
    ("/clients", "Clients"),
    ("/dead-letters", "Dead letters"),
    ("/filters", "Filters"),
    ("/quotas", "Quotas"),
    ("/users", "Users"),
    ("/replication", "Replication"),
    ("/diagnosis", "Diagnosis"),
];

const ICON: &str = "data:image/svg+xml,%3Csvg xmlns='http://www.w3.org/2000/svg' viewBox='0 0 16 16'%3E%3Cpath \
    fill='%232f7ae5' d='M1 2h14v3H1zm0 5h10v3H1zm0 5h6v3H1z'/%3E%3C/svg%3E";

pub(super) struct Page {
    pub(super) title: String,
    /// The entry of the navigation bar that the page belongs to.
    pub(super) tab: &'static str,
    /// The HTTP status, such as `200 OK`.
    pub(super) status: StatusCode,
    /// Problems that make the page incomplete.
    pub(super) notices: Vec<String>,
    /// A delay in seconds, and the URL that the browser loads after it.
    pub(super) redirect: Option<(u32, String)>,
    /// The text and URL of the link that starts or stops automatic refreshes.
    refresh: Option<(&'static str, String)>,
    pub(super) body: Markup,
}

impl Page {
    pub(super) fn new(tab: &'static str, title: impl Into<String>, body: Markup) -> Self {
        Self {
            title: title.into(),
            tab,
            status: StatusCode::OK,
            notices: Vec::new(),
            redirect: None,
            refresh: None,
            body,
        }
    }

    pub(super) fn notices(mut self, notices: impl IntoIterator<Item = String>) -> Self {
        self.notices.extend(notices);
        self
    }

    pub(super) fn with_refresh_link(mut self, path: &str, fields: &Fields) -> Self {
        // Keep exactly one leading slash: a browser would read a path that begins with // as another host's address.
        let path = format!("/{}", path.trim_start_matches(['/', '\\']));
        let params = fields.0.iter().map(|(name, value)| (&**name, &**value));
        // The query parameter `again` makes the diagnosis page start a new diagnosis, which a refresh must not repeat.
        let params = params.filter(|(name, _)| !["refresh", "again"].contains(name));
        let mut params: Vec<(&str, &str)> = params.collect();
        let plain_url = page_url(&path, &params);
        params.push(("refresh", "on"));
        let refreshing_url = page_url(&path, &params);
        self.refresh = Some(if fields.get("refresh").is_empty() {
            ("Refresh every 10 s", refreshing_url)
        } else {
            self.redirect
                .get_or_insert((REFRESH_INTERVAL_S, refreshing_url));
            ("Stop refreshing", plain_url)
        });
        self
    }

    pub(super) fn failed(failure: &Failure) -> Self {
        let (status, title) = match failure.kind() {
            _ if failure.is_denied() => (StatusCode::FORBIDDEN, "The cluster refused the request"),
            FailureKind::Usage => (StatusCode::BAD_REQUEST, "This is not possible"),
            FailureKind::Unreached => (StatusCode::BAD_GATEWAY, "The cluster does not answer"),
            FailureKind::NotFound => (StatusCode::NOT_FOUND, "Not found"),
            _ => (StatusCode::BAD_GATEWAY, "The cluster refused the request"),
        };
        let body = html! {
            p.problem role="alert" { (problem(failure)) }
            @if let Some(advice) = advice(failure) { p { b { "What to try: " } (with_code_spans(advice)) "." } }
        };
        Self {
            status,
            ..Self::new("", title, body)
        }
    }

    /// Shows the error above the form that caused it, so that the user can correct the input.
    pub(super) fn failed_form(tab: &'static str, failure: &Failure, form: Markup) -> Self {
        let page = Self::failed(failure);
        let body = html! { (page.body) (form) };
        Self { tab, body, ..page }
    }

    pub(super) fn render_document(mut self, name_servers: &str) -> Markup {
        // Several requests to an unreachable server fail with the same error; list it once.
        self.notices.sort();
        self.notices.dedup();
        let omitted_notices = self.notices.len().saturating_sub(MAX_NOTICES);
        html! {
            (DOCTYPE)
            html lang="en" {
                head {
                    meta charset="utf-8";
                    meta name="viewport" content="width=device-width, initial-scale=1";
                    @if let Some((seconds, next)) = &self.redirect {
                        meta http-equiv="refresh" content=(format!("{seconds}; url={next}"));
                    }
                    title { (self.title) " – mini-MQ" }
                    link rel="stylesheet" href="/style.css";
                    link rel="icon" href=(ICON);
                }
                body {
                    a.skip href="#content" { "Skip to the content" }
                    header {
                        a.brand href="/" { "mini-MQ" }
                        nav aria-label="Pages" {
                            @for (path, name) in TABS {
                                a href=(path) aria-current=[(path == self.tab).then_some("page")] { (name) }
                            }
                        }
                        form role="search" action="/find" {
                            input type="search" name="key" aria-label="Find a message by key"
                                placeholder="Find a message by key";
                        }
                    }
                    main #content tabindex="-1" {
                        div.title {
                            h1 { (self.title) }
                            @if let Some((label, url)) = &self.refresh { a href=(url) { (label) } }
                        }
                        @if !self.notices.is_empty() {
                            ul.problem role="status" {
                                li { b { "This page may be incomplete." } }
                                @for notice in self.notices.iter().take(MAX_NOTICES) { li { (sentence(notice)) } }
                                @if omitted_notices > 0 { li { "And " (omitted_notices) " more." } }
                            }
                        }
                        (self.body)
                    }
                    footer {
                        "Name server " (name_servers) ". As of " (text::time_or_na(text::now_ms())) ", " (zone()) "."
                    }
                }
            }
        }
    }
}

fn zone() -> String {
    let zone = minimq_ops::output::time_zone::zone();
    zone.iana_name().unwrap_or("local time").to_owned()
}

/// The fields of a query or a form.
#[derive(Clone)]
pub(super) struct Fields(Vec<(String, String)>);

impl Fields {
    pub(super) fn read(text: &[u8]) -> Self {
        // Browsers send each line end of a form as CR LF.
        let fields = form_urlencoded::parse(text)
            .map(|(name, value)| (name.into_owned(), value.replace("\r\n", "\n")));
        Self(fields.collect())
    }

    pub(super) fn single(name: &str, value: &str) -> Self {
        Self(vec![(name.to_owned(), value.to_owned())])
    }

    /// The value as it was entered; empty if the field is missing.
    pub(super) fn verbatim(&self, name: &str) -> &str {
        let found = self.0.iter().find(|(known, _)| known == name);
        found.map_or("", |(_, value)| value)
    }

    pub(super) fn get(&self, name: &str) -> &str {
        self.verbatim(name).trim()
    }

    pub(super) fn required(&self, name: &str) -> Result<&str, Failure> {
        let missing = || Failure::Usage(format!("the address of this page must contain {name}=…"));
        Some(self.get(name))
            .filter(|value| !value.is_empty())
            .ok_or_else(missing)
    }

    /// `None` if the field is missing or empty.
    pub(super) fn optional(&self, name: &str) -> Option<&str> {
        self.required(name).ok()
    }

    /// Parses a required field with the value parser of a command-line option.
    pub(super) fn parse<T>(
        &self,
        name: &str,
        parser: impl Fn(&str) -> Result<T, WrongValue>,
    ) -> Result<T, Failure> {
        parser(self.required(name)?).map_err(|wrong| wrong.for_option(name))
    }

    pub(super) fn parse_optional<T>(
        &self,
        name: &str,
        parser: impl Fn(&str) -> Result<T, WrongValue>,
    ) -> Result<Option<T>, Failure> {
        self.optional(name)
            .map(|_| self.parse(name, parser))
            .transpose()
    }

    /// The time range between two fields. `begin` and `end` are the fields' names.
    pub(super) fn period(&self, begin: &str, end: &str) -> Result<Period, Failure> {
        let time = |name| {
            self.optional(name)
                .map(str::parse)
                .transpose()
                .map_err(Failure::Usage)
        };
        Ok(Period {
            begin: time(begin)?,
            end: time(end)?,
        })
    }

    pub(super) fn number(&self, name: &str) -> Option<i64> {
        self.get(name).parse().ok()
    }
}

/// Omits parameters with empty values.
pub(super) fn page_url(path: &str, fields: &[(&str, &str)]) -> String {
    let given = fields.iter().filter(|(_, value)| !value.is_empty());
    let text = form_urlencoded::Serializer::new(String::new())
        .extend_pairs(given)
        .finish();
    format!("{path}?{text}")
}

pub(super) fn message_url(topic: &str, broker: &str, queue: i32, offset: i64) -> String {
    let (queue, offset) = (queue.to_string(), offset.to_string());
    let params = [
        ("topic", topic),
        ("broker", broker),
        ("queue", &queue),
        ("offset", &offset),
    ];
    page_url("/message", &params)
}

pub(super) fn topic_link(topic: &str) -> Markup {
    html! { a href=(page_url("/topic", &[("name", topic)])) { (topic) } }
}

pub(super) fn group_link(group: &str) -> Markup {
    html! { a href=(page_url("/group", &[("name", group)])) { (group) } }
}

pub(super) fn time(timestamp_ms: i64) -> Markup {
    html! { @if timestamp_ms > 0 { (text::time_or_na(timestamp_ms)) } @else { "–" } }
}

/// `kind` is the CSS class of the colour: `good`, `warn`, `bad` or empty.
pub(super) fn badge(kind: &str, word: &str) -> Markup {
    html! { span class=(format!("badge {kind}")) { (word) } }
}

pub(super) fn age(timestamp_ms: i64) -> String {
    match text::now_ms().saturating_sub(timestamp_ms) / 1000 {
        ..=0 => "just now".to_owned(),
        seconds @ 1..120 => format!("{seconds}\u{a0}s ago"),
        seconds @ 120..7200 => format!("{}\u{a0}min ago", seconds / 60),
        seconds => format!("{}\u{a0}h ago", seconds / 3600),
    }
}

/// The main statement of a page. `kind` is as for `badge`.
pub(super) fn banner(kind: &str, headline: &str, details: Markup) -> Markup {
    html! { section class=(format!("banner {kind}")) role="status" { h2 { (headline) } (details) } }
}

pub(super) fn empty(text: &str) -> Markup {
    html! { p.empty { (text) } }
}

/// Shows one large number. It belongs inside a `dl.figures` element.
pub(super) fn tile(name: &str, value: Markup, note: Option<String>) -> Markup {
    html! { div { dt { (name) } dd { (value) } @if let Some(note) = note { dd.note { (note) } } } }
}

/// A sum over brokers. If a broker's part is missing, the sum is only a lower bound.
pub(super) fn total(sum: i64, is_complete: bool) -> Markup {
    html! {
        @if is_complete { (number(sum)) }
        @else if sum > 0 { small { "at least " } (number(sum)) }
        @else { "unknown" }
    }
}

/// Formats a number with thousands separators: `12,345`.
pub(super) fn number(value: i64) -> String {
    let digits = value.unsigned_abs().to_string();
    let mut text = String::new();
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    if value < 0 {
        text.insert(0, '−');
    }
    text
}

/// `1 message`, `2 messages`.
pub(super) fn count(value: i64, singular: &str) -> String {
    let plural = if value == 1 { "" } else { "s" };
    format!("{} {singular}{plural}", number(value))
}

/// An HTML table, built column by column. On a narrow screen the style sheet shows each row as a list, so every cell
/// carries its column's heading in `data-name`.
pub(super) struct Table<'r, T> {
    rows: &'r [T],
    columns: Vec<Column>,
}

struct Column {
    heading: &'static str,
    class: Option<&'static str>,
    cells: Vec<Markup>,
}

impl<'r, T> Table<'r, T> {
    pub(super) fn of(rows: &'r [T]) -> Self {
        let columns = Vec::new();
        Self { rows, columns }
    }

    fn column<C: Render>(
        mut self,
        heading: &'static str,
        class: Option<&'static str>,
        cell: impl Fn(&'r T) -> C,
    ) -> Self {
        let cells = self.rows.iter().map(|row| cell(row).render()).collect();
        self.columns.push(Column {
            heading,
            class,
            cells,
        });
        self
    }

    pub(super) fn text<C: Render>(self, heading: &'static str, cell: impl Fn(&'r T) -> C) -> Self {
        self.column(heading, None, cell)
    }

    pub(super) fn nowrap<C: Render>(
        self,
        heading: &'static str,
        cell: impl Fn(&'r T) -> C,
    ) -> Self {
        self.column(heading, Some("whole"), cell)
    }

    pub(super) fn actions_if(self, is_shown: bool, buttons: impl Fn(&'r T) -> Markup) -> Self {
        if is_shown {
            self.nowrap("Actions", buttons)
        } else {
            self
        }
    }

    pub(super) fn right_aligned<C: Render>(
        self,
        heading: &'static str,
        cell: impl Fn(&'r T) -> C,
    ) -> Self {
        self.column(heading, Some("number"), cell)
    }

    /// `None` leaves its cell empty.
    pub(super) fn number<N: Into<Option<i64>>>(
        self,
        heading: &'static str,
        value: impl Fn(&'r T) -> N,
    ) -> Self {
        self.right_aligned(heading, |row| {
            value(row).into().map_or(String::new(), number)
        })
    }

    /// The heading and the cell of each column, for the row with the index `at`.
    pub(super) fn row(&self, at: usize) -> impl Iterator<Item = (&'static str, Markup)> {
        let columns = self.columns.iter();
        columns.map(move |column| (column.heading, column.cells[at].clone()))
    }
}

impl<T> Render for Table<'_, T> {
    fn render(&self) -> Markup {
        let table = html! {
            table {
                thead {
                    tr { @for column in &self.columns { th scope="col" class=[column.class] { (column.heading) } } }
                }
                tbody {
                    @for at in 0..self.rows.len() {
                        tr {
                            @for column in &self.columns {
                                td class=[column.class] data-name=(column.heading) { div { (column.cells[at]) } }
                            }
                        }
                    }
                }
            }
        };
        html! { div.table { (table) } }
    }
}

pub(super) fn definition_list<'n>(rows: impl IntoIterator<Item = (&'n str, Markup)>) -> Markup {
    html! {
        dl.facts { @for (name, value) in rows { div { dt { (name) } dd { (value) } } } }
    }
}

/// The rows of a long list that `page=` selects, and links to the adjacent pages. The links keep the query parameters
/// in `kept_params`.
pub(super) fn paginate<'l, T>(
    all: &'l [T],
    fields: &Fields,
    path: &str,
    kept_params: &[&str],
) -> (&'l [T], Markup) {
    paginate_section(None, all, fields, path, kept_params)
}

/// Like `paginate`, for a page with several lists. `heading` is both the HTML id of the list's heading and the name of
/// the query parameter that holds its page number.
pub(super) fn paginate_section<'l, T>(
    heading: Option<&'static str>,
    all: &'l [T],
    fields: &Fields,
    path: &str,
    kept_params: &[&str],
) -> (&'l [T], Markup) {
    let page_param = heading.unwrap_or("page");
    let fragment = heading.map_or_else(String::new, |id| format!("#{id}"));
    let pages = all.len().div_ceil(ROWS_PER_PAGE).max(1);
    let requested = fields
        .number(page_param)
        .and_then(|page| usize::try_from(page).ok());
    let page = requested.unwrap_or(1).clamp(1, pages);
    let rows = all.chunks(ROWS_PER_PAGE).nth(page - 1).unwrap_or_default();
    let link = |page: usize| {
        let page = page.to_string();
        let others = kept_params.iter().filter(|other| **other != page_param);
        let mut params: Vec<(&str, &str)> = others.map(|name| (*name, fields.get(name))).collect();
        params.push((page_param, &page));
        page_url(path, &params) + &fragment
    };
    let links = html! {
        @if pages > 1 {
            nav.pages aria-label=(format!("Parts of the list {}", heading.unwrap_or_default())) {
                @if page > 1 { a rel="prev" href=(link(page - 1)) { "← Previous" } }
                span { "Page " (page) " of " (pages) }
                @if page < pages { a rel="next" href=(link(page + 1)) { "Next →" } }
            }
        }
    };
    (rows, links)
}

/// The requested sort order, and links to the other orders. The links keep the query parameters in `kept_params`.
pub(super) fn sorting(
    fields: &Fields,
    default_order: Order,
    path: &str,
    kept_params: &[&str],
) -> Result<(Order, Markup), Failure> {
    let order = fields
        .required("sort")
        .map_or(Ok(default_order), str::parse)?;
    let link = |name| {
        let kept_params = kept_params.iter().map(|name| (*name, fields.get(name)));
        page_url(path, &Vec::from_iter(kept_params.chain([("sort", name)])))
    };
    let links = html! {
        nav.choice aria-label="Order" {
            span.dim { "Sort by" }
            @for (name, option) in Order::ALL {
                a href=(link(name)) aria-current=[(option == order).then_some("true")] { (name) }
            }
        }
    };
    Ok((order, links))
}

pub(super) fn matches_search(name: &str, fields: &Fields) -> bool {
    let query = fields.get("q").to_lowercase();
    name.to_lowercase().contains(&query)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_of_users_is_escaped_in_pages_and_addresses() {
        let name = "</a><script>alert(1)</script>&\"'";
        let link = topic_link(name).into_string();
        assert!(!link.contains("<script") && !link.contains("\"'"), "{link}");
        let query = page_url("/topic", &[("name", name), ("empty", "")]);
        let (_, fields) = query.split_once('?').unwrap();
        assert_eq!(Fields::read(fields.as_bytes()).get("name"), name);
        assert!(
            fields
                .bytes()
                .all(|b| b.is_ascii_alphanumeric() || b"%=+._-*".contains(&b)),
            "{fields}"
        );
    }

    #[test]
    fn numbers_are_grouped() {
        let texts = [0, 999, 1000, -1_234_567].map(number);
        assert_eq!(texts, ["0", "999", "1,000", "−1,234,567"]);
        assert_eq!(
            (count(1, "group"), count(0, "group")),
            ("1 group".into(), "0 groups".into())
        );
    }

    #[test]
    fn a_long_list_has_pages_and_wrong_page_numbers_are_corrected() {
        let all: Vec<usize> = (0..120).collect();
        let page_for = |query: &str| {
            let fields = Fields::read(query.as_bytes());
            let (rows, links) = paginate(&all, &fields, "/topics", &["q"]);
            (rows.first().copied(), rows.len(), links.into_string())
        };
        let (first_row, row_count, links) = page_for("page=2&q=a%26b");
        assert_eq!((first_row, row_count), (Some(50), 50));
        assert!(links.contains("/topics?q=a%26b&amp;page=3"), "{links}");
        let first_row_for = |query: &str| page_for(query).0;
        assert_eq!(first_row_for("page=99"), Some(100));
        assert_eq!(first_row_for("page=-1"), Some(0));
    }
}
