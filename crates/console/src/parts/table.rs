// SPDX-License-Identifier: Apache-2.0
//! Tables, built column by column, and the card that gives a list its filter, its pages and its empty states.

use super::{empty, icon};
use crate::list::{EXPORTS, FILTER_PREFIX};
use crate::view::{List, View};
use crate::words::Words;
use icondata_lu as lu;
use maud::{Html, Output, ToHtml, html};
use serde_json::Value;
use std::collections::BTreeMap;

/// A filter suggests the values of its column if the page shows at most this many different ones.
const SUGGESTIONS_MAX: usize = 12;
/// On a phone, a table with more columns shows each row as a block.
const PHONE_COLUMNS_MAX: usize = 3;

pub struct Table<'a, T> {
    pub view: &'a View<'a>,
    pub rows: &'a [T],
    columns: Vec<Column>,
    /// Only the main list of a page sorts, because the address has room for one order.
    is_list: bool,
    header: Html,
    /// The buttons that act on the selected rows, and the checkbox of each row.
    pub selection: Option<(Html, Vec<Html>)>,
}

struct Column {
    title: &'static str,
    class: Option<&'static str>,
    /// The column of `/v1` by which a list filters and sorts.
    field: Option<&'static str>,
    words: &'static [&'static str],
    cells: Vec<Html>,
}

impl<'a, T> Table<'a, T> {
    pub fn new(view: &'a View<'a>, rows: &'a [T]) -> Table<'a, T> {
        Table { view, rows, columns: Vec::new(), is_list: false, header: html! {}, selection: None }
    }

    pub fn text<R: ToHtml>(self, title: Words, cell: impl Fn(&'a T) -> R) -> Self {
        self.column(title, None, cell)
    }

    pub fn number<R: ToHtml>(self, title: Words, cell: impl Fn(&'a T) -> R) -> Self {
        self.column(title, Some("number"), cell)
    }

    pub fn actions(self, cell: impl Fn(&'a T) -> Html) -> Self {
        self.column(("Actions", "操作"), Some("row-actions"), cell)
    }

    /// Names the field behind the last column. A test demands this of every column of a list, except bars and actions.
    pub fn by(self, field: &'static str) -> Self {
        self.by_words(field, &[])
    }

    /// Like [`Table::by`], with the values that the filter suggests.
    pub fn by_words(mut self, field: &'static str, words: &'static [&'static str]) -> Self {
        if let Some(column) = self.columns.last_mut() {
            column.field = Some(field);
            column.words = words;
        }
        self
    }

    /// A column that only illustrates its row, such as a bar or a link to the help.
    pub fn aside<R: ToHtml>(self, title: Words, cell: impl Fn(&'a T) -> R) -> Self {
        self.column(title, Some("aside"), cell)
    }

    /// Like [`Table::listing`], for the list on the page of one object.
    pub fn titled_listing(self, list: &List<T>, title: Words, buttons: Html, nothing: Words) -> Html {
        let header = html! { header { h2 { (self.view.t(title)) } (buttons) } };
        let nothing = html! { (header) p.nothing { (self.view.t(nothing)) } };
        Table { header, ..self }.listing(list, nothing)
    }

    /// A card with a title. The sentence `nothing` replaces an empty table.
    pub fn card(self, title: Words, nothing: Words) -> Html {
        self.card_with(title, html! {}, nothing)
    }

    /// Like [`Table::card`], with buttons beside the title.
    pub fn card_with(self, title: Words, buttons: Html, nothing: Words) -> Html {
        let view = self.view;
        let body = html! { @if self.rows.is_empty() { p.nothing { (view.t(nothing)) } } @else { (self) } };
        super::card(view.t(title), buttons, body)
    }

    /// The card of a page's main list. `nothing` appears when no object exists.
    pub fn listing(mut self, list: &List<T>, nothing: Html) -> Html {
        self.is_list = true;
        for Column { title, class, field, .. } in &self.columns {
            debug_assert!(field.is_some() || matches!(class, Some("aside" | "row-actions")), "{title} needs `by`");
        }
        let view = self.view;
        let is_whole = !view.is_filtered() && list.refusal.is_none();
        let is_later = view.query.find("after").is_some();
        if list.rows.is_empty() && is_whole && !is_later && list.next_after.is_none() {
            return html! { section.card { (nothing) } };
        }
        html! { section.card {
            (self.header)
            (self.toolbar(list))
            @if let Some(why) = &list.refusal {
                div.inside { p.notice.bad role="alert" lang="en" { (icon(lu::LuCircleX)) (super::text::long(why)) } }
            } @else if list.rows.is_empty() {
                (empty(lu::LuSearchX, view.t(("No match", "没有匹配项")), html! {
                    a href=(view.link(view.page(), &unfiltered(view))) { (view.t(("Clear the filter", "清除筛选"))) }
                }))
            } @else { (self) }
            @if let Some((buttons, _)) = &self.selection { (buttons) }
            @if is_later || list.next_after.is_some() {
                div.pager {
                    @if is_later { a.button href=(view.here(&[])) { (view.t(("First page", "第一页"))) } }
                    @if let Some(after) = &list.next_after {
                        a.button href=(view.here(&[("after", after)])) { (view.t(("Next page", "下一页"))) }
                    }
                }
            }
        } }
    }

    fn toolbar(&self, list: &List<T>) -> Html {
        let view = self.view;
        let label = view.t(("Filter by name", "按名称筛选"));
        let hint = (
            "A part of a text, or =, !=, <, > and a value: >100, >10MiB, >5m, <2026-11-25.",
            "填写部分文本，或用 =、!=、<、> 加一个值：>100、>10MiB、>5m、<2026-11-25。",
        );
        html! { form.toolbar.list action=(view.path) {
            (super::hidden(&unfiltered(view)))
            label.search {
                (icon(lu::LuSearch))
                input type="search" name="q" value=(view.query.get("q")) placeholder=(label) aria-label=(label);
            }
            details.filters {
                summary.button { (icon(lu::LuListFilter)) (view.t(("Filters", "筛选"))) }
                div {
                    @for column in &self.columns { (column.filter(view, &list.cells)) }
                    p.muted.small { (view.t(hint)) }
                    button.button.primary { (view.t(("Apply", "应用"))) }
                }
            }
            @for (field, text) in view.filters() {
                @let title = self.columns.iter().find(|it| it.field == Some(field)).map_or(field, |it| it.title);
                a.badge.accent href=(view.here(&[(&format!("{FILTER_PREFIX}{field}"), "")]))
                    title=(view.t(("Remove this filter", "移除此筛选"))) {
                    (super::text::short(&format!("{title}: {text}"))) (icon(lu::LuX))
                }
            }
            span.count.muted.small { @if let Some((total, matched)) = list.total.zip(list.matched) {
                @let shown = super::text::grouped(if matched < total { matched } else { list.rows.len() as u64 });
                @let total = super::text::grouped(total);
                (say!(view, "{shown} of {total}", "{shown} / {total}"))
            } }
            @for format in EXPORTS {
                @let name = format.to_uppercase();
                button.tool.small name="export" value=(format)
                    title=(say!(view, "Export all matching rows as {name}", "将所有匹配的行导出为 {name}")) {
                    (icon(lu::LuDownload)) (name)
                }
            }
        } }
    }

    fn column<R: ToHtml>(mut self, title: Words, class: Option<&'static str>, cell: impl Fn(&'a T) -> R) -> Self {
        let cells = self.rows.iter().map(|row| cell(row).to_html()).collect();
        self.columns.push(Column { title: self.view.t(title), class, field: None, words: &[], cells });
        self
    }
}

/// The fields of the page's address without the filters and the cursor.
fn unfiltered<'a>(view: &'a View) -> Vec<(&'a str, &'a str)> {
    let mut fields = view.fields_without(&["q", "after"]);
    fields.retain(|(name, _)| !name.starts_with(FILTER_PREFIX));
    fields
}

impl Column {
    fn filter(&self, view: &View, rows: &[Value]) -> Html {
        let Some(field) = self.field else { return html! {} };
        let name = format!("{FILTER_PREFIX}{field}");
        // A cell may show another word than `/v1` has, such as a translation. The browser suggests by both words.
        let mut words = BTreeMap::from_iter(self.words.iter().map(|word| ((*word).to_owned(), String::new())));
        for (row, shown) in rows.iter().zip(&self.cells) {
            let cell = ops::columns::at(row, field);
            let word = ops::columns::text(cell);
            if (cell.is_string() || cell.is_boolean()) && super::text::short(&word) == word {
                words.insert(word, shown.clone().into_string().split(['<', '>']).step_by(2).collect());
            }
        }
        html! { div.field {
            label for=(name) { (self.title) }
            input id=(name) name=(name) value=(view.query.get(&name)) list={ (name) ".words" } autocomplete="off";
            datalist id={ (name) ".words" } {
                @if words.len() <= SUGGESTIONS_MAX {
                    @for (word, label) in words { option value=(word) { (Html::from_already_escaped(label)) } }
                }
            }
        } }
    }

    /// The first click puts the largest number or the first text on top, and the second click reverses the order.
    fn heading(&self, view: &View, sorts: bool) -> Html {
        let Some(field) = self.field.filter(|_| sorts) else {
            return html! { th class=[self.class] scope="col" { span { (self.title) } } };
        };
        let word = |descends| if descends { "descending" } else { "ascending" };
        let descends = (view.query.get("sort") == field).then(|| view.is_descending());
        let next = word(descends.map_or(self.class == Some("number"), |descends| !descends));
        html! { th class=[self.class] scope="col" aria-sort=[descends.map(word)] {
            a href=(view.here(&[("sort", field), ("order", next)])) {
                @if let Some(descends) = descends { (icon(if descends { lu::LuArrowDown } else { lu::LuArrowUp })) }
                (self.title)
            }
        } }
    }
}

impl<T> ToHtml for Table<'_, T> {
    fn append_html_to(&self, output: &mut Output) {
        let boxes = self.selection.as_ref().filter(|_| self.is_list).map(|(_, boxes)| boxes);
        let table = html! { div.scroll tabindex="0" { table.blocks[self.columns.len() > PHONE_COLUMNS_MAX] {
            thead { tr { @for column in &self.columns { (column.heading(self.view, self.is_list)) } } }
            tbody { @for index in 0..self.rows.len() { tr { @for (at, column) in self.columns.iter().enumerate() {
                td class=[column.class] data-title=(column.title) {
                    @if let Some(boxes) = boxes.filter(|_| at == 0) { (boxes[index]) }
                    (column.cells[index])
                }
            } } } }
        } } };
        output.push(table);
    }
}
