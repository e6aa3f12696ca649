// SPDX-License-Identifier: Apache-2.0
//! Tables, built column by column, and the card that gives a list its filter, its pages and its empty states.

use super::{empty, icon};
use crate::view::{List, View};
use crate::words::Words;
use icondata_lu as lu;
use maud::{Markup, Render, html};

pub struct Table<'a, T> {
    view: &'a View<'a>,
    rows: &'a [T],
    columns: Vec<Column>,
}

struct Column {
    title: &'static str,
    class: Option<&'static str>,
    /// The value of `sort` that orders the list by this column.
    order: Option<&'static str>,
    cells: Vec<Markup>,
}

impl<'a, T> Table<'a, T> {
    pub fn new(view: &'a View<'a>, rows: &'a [T]) -> Table<'a, T> {
        Table { view, rows, columns: Vec::new() }
    }

    pub fn text<R: Render>(self, title: Words, cell: impl Fn(&'a T) -> R) -> Self {
        self.column(title, None, cell)
    }

    pub fn number<R: Render>(self, title: Words, cell: impl Fn(&'a T) -> R) -> Self {
        self.column(title, Some("number"), cell)
    }

    pub fn actions(self, cell: impl Fn(&'a T) -> Markup) -> Self {
        self.column(("Actions", "操作"), Some("row-actions"), cell)
    }

    /// Lets the viewer sort by the last column.
    pub fn sorts(mut self, order: &'static str) -> Self {
        if let Some(column) = self.columns.last_mut() {
            column.order = Some(order);
        }
        self
    }

    /// A card with a title. The sentence `nothing` replaces an empty table.
    pub fn card(self, title: Words, nothing: Words) -> Markup {
        self.card_with(title, html! {}, nothing)
    }

    /// Like [`Table::card`], with buttons beside the title.
    pub fn card_with(self, title: Words, buttons: Markup, nothing: Words) -> Markup {
        let view = self.view;
        let body = html! { @if self.rows.is_empty() { p.nothing { (view.t(nothing)) } } @else { (self) } };
        super::card(view.t(title), buttons, body)
    }

    /// The card of a page's main list. `nothing` appears when no object exists.
    pub fn listing(self, list: &List<T>, nothing: Markup) -> Markup {
        let view = self.view;
        let filter = view.query.get("q");
        let is_later = view.query.find("after").is_some();
        let label = view.t(("Filter by name", "按名称筛选"));
        if list.rows.is_empty() && filter.is_empty() && !is_later && list.next_after.is_none() {
            return html! { section.card { (nothing) } };
        }
        html! { section.card {
            form.toolbar action=(view.path) {
                (super::hidden(&view.fields_without(&["q", "after"])))
                label.search {
                    (icon(lu::LuSearch))
                    input type="search" name="q" value=(filter) placeholder=(label) aria-label=(label);
                }
                @if let Some(total) = list.total {
                    @let shown = list.rows.len();
                    @let total = super::text::grouped(total);
                    span.muted.small { (say!(view, "{shown} of {total}", "{shown} / {total}")) }
                }
            }
            @if list.rows.is_empty() {
                (empty(lu::LuSearchX, view.t(("No match", "没有匹配项")), html! {
                    a href=(view.here(&[("q", "")])) { (view.t(("Clear the filter", "清除筛选"))) }
                }))
            } @else { (self) }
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

    fn column<R: Render>(mut self, title: Words, class: Option<&'static str>, cell: impl Fn(&'a T) -> R) -> Self {
        let cells = self.rows.iter().map(|row| cell(row).render()).collect();
        self.columns.push(Column { title: self.view.t(title), class, order: None, cells });
        self
    }
}

impl<T> Render for Table<'_, T> {
    fn render(&self) -> Markup {
        let view = self.view;
        html! { div.scroll tabindex="0" { table {
            thead { tr { @for column in &self.columns {
                @let is_sorted = column.order == Some(view.query.get("sort"));
                th class=[column.class] scope="col" aria-sort=[is_sorted.then_some("descending")] {
                    @if let Some(order) = column.order {
                        a href=(view.here(&[("sort", if is_sorted { "" } else { order })])) {
                            @if is_sorted { (icon(lu::LuArrowDown)) } (column.title)
                        }
                    } @else { span { (column.title) } }
                }
            } } }
            tbody { @for index in 0..self.rows.len() {
                tr { @for column in &self.columns { td class=[column.class] { (column.cells[index]) } } }
            } }
        } } }
    }
}
