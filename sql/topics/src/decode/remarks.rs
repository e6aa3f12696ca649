// SPDX-License-Identifier: Apache-2.0
//! The guesses and cuts that the values of one column have undergone. Noting one allocates nothing after the first.

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Remark {
    Rounded,
    GuessedUnit,
    GuessedScale,
    Infinity,
    /// A writer's schema has no field for the column.
    NotWritten,
    /// An object has none of the column's fields.
    NoMatch,
}

/// Holds each remark once.
#[derive(Default)]
pub(super) struct Remarks {
    all: Vec<Remark>,
    /// The first key of an object for which the sample has no field.
    pub unsampled: Option<String>,
}

impl Remarks {
    #[inline]
    pub fn add(&mut self, remark: Remark) {
        if !self.all.contains(&remark) {
            self.all.push(remark);
        }
    }

    /// The notices for the column with this path and SQL type. The body's own path is empty.
    pub fn texts(&self, path: &str, kind: impl Fn() -> String) -> Vec<String> {
        let text = |remark: &Remark| match remark {
            Remark::Rounded => format!("values of {path} lost digits to fit {}", kind()),
            Remark::GuessedUnit => format!("{path} holds numbers, whose unit of time was guessed from their size"),
            Remark::GuessedScale => format!("{path} holds decimals without a scale, so that of {} was assumed", kind()),
            Remark::Infinity => format!("{path} holds infinity or -infinity, which became the year 9999 or 1"),
            Remark::NotWritten => format!("the schema of some records has no field {path}"),
            Remark::NoMatch => "some records have none of the declared columns".to_owned(),
        };
        let dot = if path.is_empty() { "" } else { "." };
        let missed =
            |name| format!("the sample missed fields such as {path}{dot}{name}; declare them with CREATE SOURCE");
        self.all.iter().map(text).chain(self.unsampled.iter().map(missed)).collect()
    }
}
