// SPDX-License-Identifier: Apache-2.0
//! The form of an action's row, and its defaults. Must not know: which actions exist, or how a form is shown.

use super::amounts::{self, Unit};
use super::input::{Fault, Input};
use crate::parts::table::Table;
use crate::parts::text;
use crate::view::View;
use crate::words::Words;
use maud::Html;
use ops::admin::offsets::Moves;
use ops::admin::{AdminError, Result};
use serde_json::Value;

/// The topic setting that keeps RocketMQ's producers on the first queues.
pub const WRITE_QUEUES: &str = "rocketmq.write.queues";
/// The topic setting that allows an acknowledgement before the sync.
pub const ACK: &str = "polylog.ack";
/// The topic setting that names a pool of shards.
pub const POOL: &str = "placement.pool";

pub const DURATION: Control = Control::Amount(amounts::DURATION);
pub const SIZE: Control = Control::Amount(amounts::SIZE);

pub struct Action {
    pub id: &'static str,
    pub title: Words,
    /// One sentence that says what will happen.
    pub effect: Words,
    pub risk: Risk,
    pub fields: &'static [Field],
    pub operation: &'static str,
    /// The fields that fill the operation's path, and the fields that fill its query.
    pub names: &'static [&'static str],
    pub parameters: &'static [&'static str],
    /// Further parameters of the query, with their values.
    pub fixed: &'static [(&'static str, &'static str)],
    pub body: fn(&Input) -> std::result::Result<Value, Fault>,
    /// The operation would replace an existing object, so this other operation must first find no object.
    pub new_by: Option<&'static str>,
    /// The operation takes `dry_run`, and answers with what `preview` shows.
    pub has_preview: bool,
    /// The empty form already shows the preview.
    pub opens_with_preview: bool,
    /// The form asks a question, and can change nothing.
    pub only_previews: bool,
    pub preview: fn(&View, Value) -> Result<Html>,
    /// A list may run the action for several rows. The action then has no preview, and its answer shows nothing.
    pub takes_several: bool,
    /// The object belongs to no namespace.
    pub is_global: bool,
    pub command: fn(&Input) -> Option<String>,
    /// The page that follows, such as `topic?name`. A field without `=` takes its value from the form.
    pub then: &'static str,
}

/// The defaults of a row.
pub const ACTION: Action = Action {
    id: "",
    title: ("", ""),
    effect: ("", ""),
    risk: Risk::None,
    fields: &[],
    operation: "",
    names: &["name"],
    parameters: &[],
    fixed: &[],
    body: |_| Ok(serde_json::json!({})),
    new_by: None,
    has_preview: false,
    opens_with_preview: false,
    only_previews: false,
    preview: moves,
    takes_several: false,
    is_global: false,
    command: |_| None,
    then: "",
};

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Risk {
    None,
    /// Clients notice the change, but no message is lost.
    Disrupts,
    /// The viewer must type the object's name.
    DestroysData,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Field {
    pub name: &'static str,
    pub label: Words,
    pub control: Control,
    pub is_required: bool,
    pub example: &'static str,
    pub hint: Option<Words>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Control {
    Text,
    Password,
    /// Text that may be a time in the viewer's zone, with a picker.
    Time,
    Lines,
    /// An empty choice stands for the default.
    Choice(&'static [&'static str]),
    Number,
    /// The field's example names the unit of an empty control.
    Amount(&'static [Unit]),
    /// A typed field for each usual setting. With an example, folded lines of `NAME=VALUE` take any other name.
    Options(&'static [Field]),
}

impl Action {
    /// The fields, each after its options.
    pub fn all_fields(&self) -> impl Iterator<Item = &'static Field> + use<> {
        self.fields.iter().flat_map(|field| field.options().iter().chain([field]))
    }
}

impl Field {
    pub fn options(&self) -> &'static [Field] {
        if let Control::Options(options) = self.control { options } else { &[] }
    }

    pub const fn new(name: &'static str, label: Words, control: Control) -> Field {
        Field { name, label, control, is_required: false, example: "", hint: None }
    }

    pub const fn text(name: &'static str, label: Words) -> Field {
        Field::new(name, label, Control::Text)
    }

    pub const fn number(name: &'static str, label: Words) -> Field {
        Field::new(name, label, Control::Number)
    }

    pub const fn required(self) -> Field {
        Field { is_required: true, ..self }
    }

    pub const fn example(self, example: &'static str) -> Field {
        Field { example, ..self }
    }

    pub const fn hint(self, hint: Words) -> Field {
        Field { hint: Some(hint), ..self }
    }
}

pub const NAME: Field = Field::text("name", ("Name", "名称")).required();

fn moves(view: &View, answer: Value) -> Result<Html> {
    let Moves { moves } = serde_json::from_value(answer).map_err(|_| AdminError::wrong_reply())?;
    let table = Table::new(view, &moves)
        .text(("Topic", "主题"), |it| text::name(&it.topic))
        .number(("Partition", "分区"), |it| it.partition)
        .number(("From", "原位点"), |it| text::maybe(it.from_offset, text::offset))
        .number(("To", "新位点"), |it| text::offset(it.to_offset));
    Ok(table.card(
        ("Preview: nothing has changed yet", "预览：尚未做任何更改"),
        ("No offset would move.", "没有位点会移动。"),
    ))
}
