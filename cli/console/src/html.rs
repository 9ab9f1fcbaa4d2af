//! The elements that all pages are made of.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use chancery_admin_client::text;
use chancery_api::chancery::inspect::v1::Count;
use maud::{Html, ToHtml, html};

use crate::context::{Context, Problem};
use crate::pages::Page;

/// A table with more columns shows its rows as blocks in a wider window already.
const NARROW_COLUMNS_MAX: usize = 5;

/// The colour of a state. Text always says the same.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Tone {
    Good,
    Plain,
    Warning,
    Bad,
}

impl Tone {
    pub(crate) fn class(self) -> &'static str {
        match self {
            Self::Good => "good",
            Self::Plain => "plain",
            Self::Warning => "warning",
            Self::Bad => "bad",
        }
    }

    /// Of a cluster's health, or a condition's severity.
    pub(crate) fn of(word: &str) -> Self {
        match word {
            "healthy" => Self::Good,
            "critical" => Self::Bad,
            _ => Self::Warning,
        }
    }
}

pub(crate) fn badge(tone: Tone, text: &str) -> Html {
    html! { span.badge.(tone.class()) { (text) } }
}

/// A part of a page, with a heading.
pub(crate) fn section(title: &str, body: impl ToHtml) -> Html {
    html! { section data-key=(title) { h2 { (title) } (body) } }
}

/// A heading that begins with `#` is that of a column of numbers. Narrow screens show each row as a block.
/// An update recognises a row by its first cell.
pub(crate) fn table<const N: usize>(
    headings: [&str; N],
    rows: impl IntoIterator<Item = [Html; N]>,
    if_empty: &str,
) -> Html {
    let with_key = |row: [Html; N]| {
        let mut hasher = DefaultHasher::new();
        row[0].clone().into_string().hash(&mut hasher);
        (format!("{:x}", hasher.finish()), row)
    };
    keyed_table(headings, rows.into_iter().map(with_key), if_empty)
}

/// The same with a key for each row, for rows whose first cell changes or is not unique.
pub(crate) fn keyed_table<const N: usize>(
    headings: [&str; N],
    rows: impl IntoIterator<Item = (String, [Html; N])>,
    if_empty: &str,
) -> Html {
    let columns =
        headings.map(|heading| (heading.starts_with('#'), heading.trim_start_matches('#')));
    let mut rows = rows.into_iter().peekable();
    if rows.peek().is_none() {
        return empty(if_empty);
    }
    html! {
        table.wide[N > NARROW_COLUMNS_MAX] {
            thead { tr { @for (is_number, name) in columns { th.number[is_number] scope="col" { (name) } } } }
            tbody {
                @for (key, row) in rows {
                    tr data-key=(key) { @for ((is_number, name), cell) in columns.iter().zip(row) { td.number[*is_number] data-label=(name) { div { (cell) } } } }
                }
            }
        }
    }
}

/// Names with their values. Empty values are left out.
pub(crate) fn facts<'a>(facts: impl IntoIterator<Item = (&'a str, Html)>) -> Html {
    html! { dl.facts { @for (name, value) in facts { @if !value.clone().into_string().is_empty() { dt { (name) } dd { (value) } } } } }
}

/// The figures at the top of a page: name, value and a remark.
pub(crate) fn figures<const N: usize>(figures: [(&str, Html, String); N]) -> Html {
    html! { dl.figures { @for (name, value, remark) in figures { div { dt { (name) } dd.value { (value) } dd.muted { (remark) } } } } }
}

/// Says why there is nothing, and what would change that.
pub(crate) fn empty(text: &str) -> Html {
    html! { p.empty { (prose(text)) } }
}

pub(crate) fn loading() -> Html {
    empty("Loading…")
}

pub(crate) fn notice(tone: Tone, text: &str) -> Html {
    html! { p.notice.(tone.class()) { (prose(text)) } }
}

/// A part that can fail alone.
pub(crate) fn or_notice(part: Result<Html, Problem>) -> Html {
    part.unwrap_or_else(|problem| notice(Tone::Warning, problem.text()))
}

/// A sentence in which backticks enclose commands.
pub(crate) fn prose(text: &str) -> Html {
    html! { @for (at, part) in text.split('`').enumerate() { @if at % 2 == 1 { code { (part) } } @else { (part) } } }
}

pub(crate) fn plain(value: impl ToHtml) -> Html {
    value.to_html()
}

pub(crate) fn muted(value: impl ToHtml) -> Html {
    html! { span.muted { (value) } }
}

/// A smaller line below a value; nothing if the text is empty.
pub(crate) fn remark(text: &str) -> Html {
    html! { @if !text.is_empty() { small { (text) } } }
}

pub(crate) fn or_dash(text: &str) -> Html {
    if text.is_empty() {
        muted("–")
    } else {
        plain(text)
    }
}

/// Short values such as selectors.
pub(crate) fn chips(values: impl IntoIterator<Item = impl AsRef<str>>) -> Html {
    html! { @for value in values { code.chip { (breakable(value.as_ref())) } " " } }
}

/// Short text stays on one line. Longer text may break after `:` and `/`, and within a word only if that is long.
pub(crate) fn breakable(text: &str) -> Html {
    const WHOLE_MAX: usize = 28;
    html! {
        @if text.len() <= WHOLE_MAX { span.whole { (text) } } @else {
            @for part in text.split_inclusive([':', '/']) { span.whole[part.len() <= WHOLE_MAX] { (part) } wbr; }
        }
    }
}

/// A SPIFFE ID whose trust domain recedes.
pub(crate) fn spiffe_id(id: &str) -> Html {
    let path_at = id
        .strip_prefix("spiffe://")
        .and_then(|rest| rest.find('/'))
        .map_or(0, |at| at + "spiffe://".len());
    let (domain, path) = id.split_at(path_at);
    html! { span.id { span.muted { (breakable(domain)) } wbr; (breakable(path)) } }
}

/// `1,234,567`.
pub(crate) fn number(number: u64) -> String {
    let digits = number.to_string();
    let groups = digits
        .as_bytes()
        .rchunks(3)
        .rev()
        .map(String::from_utf8_lossy);
    groups.collect::<Vec<_>>().join(",")
}

/// `1 entry`, `2,000 entries`.
pub(crate) fn counted(count: u64, one: &str, many: &str) -> String {
    format!("{} {}", number(count), if count == 1 { one } else { many })
}

/// `3 of 2,000 entries` for a search that does not find all. Older servers do not count its results.
pub(crate) fn found(matching: Option<Count>, total: u64, one: &str, many: &str) -> String {
    let all = counted(total, one, many);
    match matching {
        None => format!("{all} in all"),
        Some(count) if count.has_more => format!("More than {} of {all}", number(count.counted)),
        Some(count) if count.counted == total => all,
        Some(count) => format!("{} of {all}", number(count.counted)),
    }
}

pub(crate) fn duration(seconds: impl TryInto<u64>) -> String {
    text::duration(seconds.try_into().unwrap_or(0))
}

/// In whole minutes unless it is short, because changing seconds look like a countdown.
pub(crate) fn outage_budget(seconds: i64) -> String {
    match seconds {
        ..120 => duration(seconds),
        _ => format!("about {}", duration(seconds.saturating_add(30) / 60 * 60)),
    }
}

/// `in 3 h`, with the date as its title; a dash for 0.
pub(crate) fn moment(unix_s: i64, now: i64) -> Html {
    if unix_s == 0 {
        return or_dash("");
    }
    let date = text::rfc3339(unix_s);
    html! { time datetime=(date) title=(date) { (text::relative(unix_s, now)) } }
}

/// Use beside its quota.
pub(crate) fn meter(used: u64, quota: u32) -> Html {
    let percent = (used.saturating_mul(100) / u64::from(quota.max(1))).min(100);
    let tone = match percent {
        0..80 => Tone::Good,
        80..100 => Tone::Warning,
        _ => Tone::Bad,
    };
    html! {
        span.whole { (number(used)) span.muted { " of " (number(quota.into())) } }
        svg.meter.(tone.class()) aria-hidden="true" { rect width={ (percent.max(used.min(1))) "%" } height="100%" {} }
    }
}

/// A form with the text `q`. With `filters`, each a value and a label, also `only` for them and `department`.
pub(crate) fn search(
    context: &Context<'_>,
    page: Page,
    label: &str,
    filters: &[(&str, &str)],
) -> Html {
    html! {
        form.search role="search" action=(context.link(page, &[])) {
            input #search type="search" name="q" value=(context.query.get("q")) aria-label=(label) placeholder=(label)
                spellcheck="false" autocomplete="off";
            @if !filters.is_empty() {
                input.short name="department" value=(context.query.get("department")) aria-label="Department" placeholder="Department" spellcheck="false";
                select name="only" aria-label="Filter" {
                    option value="" { @if page == Page::Identities { "Workloads" } @else { "All" } }
                    @for (value, label) in filters { option value=(value) selected[*value == context.query.get("only")] { (label) } }
                }
            }
            button { "Search" }
        }
    }
}

/// Links to the first page of a search and to the next one.
pub(crate) fn pager(context: &Context<'_>, page: Page, next_token: &str) -> Html {
    let link = |token| {
        let pairs = context.query.pairs();
        let search = pairs.filter(|(name, _)| !["page", "full"].contains(name));
        context.link(page, &Vec::from_iter(search.chain([("page", token)])))
    };
    html! {
        p.pager {
            @if !context.query.get("page").is_empty() { a href=(link("")) { "First page" } }
            @if !next_token.is_empty() { a rel="next" href=(link(next_token)) { "Next page" } }
        }
    }
}

/// The indentation of a row of a tree.
pub(crate) fn branch(depth: usize, label: impl ToHtml) -> Html {
    html! { div.branch { @for _ in 0..depth.min(16) { span.twig {} } div { (label) } } }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outage_budget_is_rounded_unless_it_is_short() {
        assert_eq!(
            [-1, 45, 599, 600].map(outage_budget),
            ["0 s", "45 s", "about 10 min", "about 10 min"]
        );
    }

    #[test]
    fn found_names_the_results_and_all() {
        let text = |count: Option<(u64, bool)>| {
            let count = count.map(|(counted, has_more)| Count { counted, has_more });
            found(count, 9_000, "host", "hosts")
        };
        assert_eq!(text(Some((9_000, false))), "9,000 hosts");
        assert_eq!(text(Some((0, false))), "0 of 9,000 hosts");
        assert_eq!(text(Some((5_000, true))), "More than 5,000 of 9,000 hosts");
        assert_eq!(text(None), "9,000 hosts in all");
    }

    #[test]
    fn number_groups_thousands() {
        assert_eq!(
            [0, 999, 1_000, 12_345_678].map(number),
            ["0", "999", "1,000", "12,345,678"]
        );
    }

    #[test]
    fn prose_markup_inside_and_outside_backticks_stays_text() {
        assert_eq!(
            prose("<b> `<i>` &").into_string(),
            "&lt;b&gt; <code>&lt;i&gt;</code> &amp;"
        );
    }

    #[test]
    fn meter_above_or_without_a_quota_is_full() {
        for (used, quota) in [(u64::MAX, 1), (5, 0)] {
            assert!(meter(used, quota).into_string().contains("width=\"100%\""));
        }
    }
}
