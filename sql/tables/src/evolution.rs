// SPDX-License-Identifier: Apache-2.0
//! Joins a table's fields with the fields that its topic has now.
//!
//! Invariant: a table loses no field. A field that Iceberg's readers cannot take gets no column, and stays in `_value`.
//! Must not know: field ids, files.

use schemas::{Field, Type};

/// Further fields get no column. Nested fields count too.
pub const FIELDS_MAX: usize = 1000;
/// Iceberg's readers add columns of these names. The last name belongs to the partition field.
const RESERVED: [&str; 11] = [
    "_file",
    "_pos",
    "_deleted",
    "_spec_id",
    "_partition",
    "_row_id",
    "_last_updated_sequence_number",
    "_change_type",
    "_change_ordinal",
    "_commit_snapshot_id",
    crate::layout::DAY,
];

/// The outcome for a column whose new type is not just a wider or narrower number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnConflict {
    KeepOld,
    TakeNew,
    Refuse,
}

/// Returns the old fields in their order, then the new ones. No field takes a name of `taken`.
///
/// # Errors
/// The conflict, under [`OnConflict::Refuse`].
pub fn join(old: &[Field], new: &[Field], taken: &[&str], on_conflict: OnConflict) -> Result<Vec<Field>, String> {
    let mut joining = Joining { on_conflict, fields_left: FIELDS_MAX.saturating_sub(count(old)) };
    joining.fields(old, new, &[taken, &RESERVED].concat(), "")
}

/// Finds the field of `old` that `field` continues: by its name, or else by a name or number that `new` has given up.
pub fn predecessor(old: &[Field], new: &[Field], field: &Field) -> Option<usize> {
    let continues = |heir: &Field, old: &Field| {
        (heir.aliases.contains(&old.name) || heir.number.is_some() && heir.number == old.number)
            && new.iter().all(|other| other.name != old.name)
    };
    let is_renamed = |old: &Field| continues(field, old) && new.iter().find(|heir| continues(heir, old)) == Some(field);
    old.iter().position(|old| old.name == field.name).or_else(|| old.iter().position(is_renamed))
}

/// True if records that were decoded as `stored` without an error hold exactly the values of `wanted`.
pub fn covers(stored: &[Field], wanted: &Field) -> bool {
    stored.iter().any(|field| {
        let Field { name, kind, aliases, number, default } = field;
        (name, aliases, number, default) == (&wanted.name, &wanted.aliases, &wanted.number, &wanted.default)
            && match (kind, &wanted.kind) {
                (Type::Struct(stored), Type::Struct(wanted)) => wanted.iter().all(|wanted| covers(stored, wanted)),
                (stored, wanted) => stored == wanted,
            }
    })
}

pub fn count(fields: &[Field]) -> usize {
    fields.iter().map(|field| 1 + nested_count(&field.kind)).sum()
}

fn nested_count(kind: &Type) -> usize {
    match kind {
        Type::Struct(fields) => count(fields),
        Type::List(inner) | Type::Map(inner) => nested_count(inner),
        _ => 0,
    }
}

struct Joining {
    on_conflict: OnConflict,
    fields_left: usize,
}

impl Joining {
    fn fields(&mut self, old: &[Field], new: &[Field], taken: &[&str], parent: &str) -> Result<Vec<Field>, String> {
        let mut joined = old.to_vec();
        for field in new {
            let path = format!("{parent}{}", field.name);
            let at = predecessor(old, new, field);
            let others = joined.iter().enumerate().filter(|(index, _)| Some(*index) != at);
            let mut names = others.map(|(_, other)| other.name.as_str()).chain(taken.iter().copied());
            if field.name.is_empty() || names.any(|name| clash(name, &field.name)) {
                continue;
            }
            if let Some(at) = at {
                joined[at] = Field { kind: self.kind(&old[at].kind, &field.kind, &path)?, ..field.clone() };
            } else if self.fields_left > 0 {
                self.fields_left -= 1;
                match self.first_kind(&field.kind, &path)? {
                    Some(kind) => joined.push(Field { kind, ..field.clone() }),
                    None => self.fields_left += 1,
                }
            }
        }
        Ok(joined)
    }

    /// Returns `None` for a type that a table cannot hold.
    fn first_kind(&mut self, kind: &Type, path: &str) -> Result<Option<Type>, String> {
        Ok(match kind {
            Type::Struct(fields) => {
                let fields = self.fields(&[], fields, &[], &format!("{path}."))?;
                (!fields.is_empty()).then_some(Type::Struct(fields))
            }
            Type::List(inner) => self.first_kind(inner, path)?.map(|inner| Type::List(inner.into())),
            Type::Map(inner) => self.first_kind(inner, path)?.map(|inner| Type::Map(inner.into())),
            Type::Decimal { precision, scale } if !(0..=*precision as i8).contains(scale) => None,
            other => Some(other.clone()),
        })
    }

    fn kind(&mut self, old: &Type, new: &Type, path: &str) -> Result<Type, String> {
        let width = |kind| [&Type::Int, &Type::Long, &Type::Float, &Type::Double].iter().position(|it| *it == kind);
        Ok(match (old, new) {
            (Type::Struct(old), Type::Struct(new)) => Type::Struct(self.fields(old, new, &[], &format!("{path}."))?),
            (Type::List(old), Type::List(new)) => Type::List(self.kind(old, new, path)?.into()),
            (Type::Map(old), Type::Map(new)) => Type::Map(self.kind(old, new, path)?.into()),
            (Type::Decimal { precision: a, scale }, Type::Decimal { precision: b, scale: same }) if scale == same => {
                Type::Decimal { precision: *a.max(b), scale: *scale }
            }
            _ if old == new => old.clone(),
            _ if width(old).is_some() && width(new).is_some() => {
                if width(new) > width(old) { new } else { old }.clone()
            }
            // A message or record without fields has the type JSON, and may gain its first field or lose its last.
            (Type::Json, Type::Struct(_)) if self.on_conflict == OnConflict::Refuse => {
                self.first_kind(new, path)?.unwrap_or(Type::Json)
            }
            (Type::Struct(_), Type::Json) if self.on_conflict == OnConflict::Refuse => old.clone(),
            _ => match self.on_conflict {
                OnConflict::KeepOld => old.clone(),
                OnConflict::TakeNew => self.first_kind(new, path)?.unwrap_or_else(|| old.clone()),
                OnConflict::Refuse => {
                    return Err(format!("the field {path:?} has changed from {} to {}", word(old), word(new)));
                }
            },
        })
    }
}

/// Most readers ignore case, and Iceberg names a nested field `parent.child`.
fn clash(a: &str, b: &str) -> bool {
    let is_within = |inner: &str, outer: &str| inner.strip_prefix(outer).is_some_and(|rest| rest.starts_with('.'));
    let has_same_letters = a.chars().flat_map(char::to_lowercase).eq(b.chars().flat_map(char::to_lowercase));
    has_same_letters || is_within(a, b) || is_within(b, a)
}

fn word(kind: &Type) -> String {
    match kind {
        Type::Struct(_) => "a struct".to_owned(),
        Type::List(_) => "a list".to_owned(),
        Type::Map(_) => "a map".to_owned(),
        Type::Decimal { precision, scale } => format!("decimal({precision}, {scale})"),
        simple => format!("{simple:?}").to_lowercase(),
    }
}
