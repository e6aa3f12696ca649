// SPDX-License-Identifier: Apache-2.0
//! The text of a query: three spellings of windows become one, and that one becomes plain SQL.
//!
//! Owns: the form of a window in the syntax tree. Must not know: tables, columns or types.
//!
//! A parsed window is a hint on an ordinary table: `bids WITH (TUMBLE(ts, INTERVAL '1' MINUTE))`. Code that resolves
//! or lists the tables of a statement therefore needs no case for windows.

mod dialect;
mod lower;
mod parse;
mod window;

pub use dialect::Dialect;
pub(crate) use lower::{LOOKUP_SUFFIX, lower_for_job};
pub use lower::{lookup_tables, lower};
pub use parse::parse;
pub use window::duration_us;
pub(crate) use window::{WINDOWS_PER_RECORD_MAX, fixed_length_us};

use datafusion::sql::sqlparser::ast::{Expr, FunctionArg, FunctionArgExpr, FunctionArguments, Ident, ObjectName};

/// The name in capitals, if it has one part and no quotes.
fn keyword(name: &ObjectName) -> Option<String> {
    match name.0.as_slice() {
        [part] => part.as_ident().filter(|word| word.quote_style.is_none()).map(|word| word.value.to_uppercase()),
        _ => None,
    }
}

fn plain_arguments(arguments: &[FunctionArg]) -> Option<Vec<Expr>> {
    let plain = |argument: &FunctionArg| match argument {
        FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) => Some(expr.clone()),
        _ => None,
    };
    arguments.iter().map(plain).collect()
}

/// The arguments of `expr`, if `expr` calls the function `name` (in capitals).
fn arguments_of(expr: &Expr, name: &str) -> Option<Vec<Expr>> {
    let Expr::Function(function) = expr else { return None };
    match &function.args {
        FunctionArguments::List(list) if keyword(&function.name)? == name => plain_arguments(&list.args),
        _ => None,
    }
}

/// The name of the column that `expr` is, without its table.
fn column_of(expr: &Expr) -> Option<&Ident> {
    match expr {
        Expr::Identifier(name) => Some(name),
        Expr::CompoundIdentifier(parts) => parts.last(),
        _ => None,
    }
}

fn listed<T: ToString>(items: &[T]) -> String {
    items.iter().map(T::to_string).collect::<Vec<_>>().join(", ")
}
