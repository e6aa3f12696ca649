// SPDX-License-Identifier: Apache-2.0
//! Makes DataFusion's expressions give PostgreSQL's answer, or an error.
//!
//! Owns: operators, casts and functions, wherever the two differ. Must not know: topics, windows, or whether a query or
//! a job runs the plan.
//!
//! [`rewrite`] handles the syntax that DataFusion lacks. After planning, one analyzer rule *resolves* each operator,
//! cast and call: the rule chooses an implementation by the types of the operands. `conformance/sql/dialect.txt`
//! compares the results with those of a real PostgreSQL.

mod aggregates;
mod analyzer;
mod arrays;
mod casts;
mod functions;
mod infix;
mod intervals;
mod json;
mod kernel;
mod moments;
mod numbers;
mod operators;
mod output;
mod patterns;
mod relations;
mod syntax;
mod templates;
mod texts;
mod times;

pub use infix::{next_precedence, parse_infix};
pub use intervals::to_intervals;
pub use kernel::changed_function;
pub use output::{date_text, time_text, to_texts};
pub use syntax::rewrite;
pub use texts::quote_ident;

use datafusion::arrow::datatypes::SchemaRef;
use datafusion::execution::{SessionState, SessionStateBuilder};
use datafusion::logical_expr::LogicalPlan;
use datafusion::prelude::SessionContext;
use std::sync::Arc;

/// Constants still fold, so a filter such as `_offset > 10 * 1000` reaches a table as a plain comparison.
pub fn register(context: &SessionContext) {
    let mut state = context.state();
    let options = state.config_mut().options_mut();
    options.sql_parser.parse_float_as_decimal = true;
    options.execution.time_zone = Some("UTC".to_owned());
    let mut builder = SessionStateBuilder::new_from_existing(state).with_type_planner(Arc::new(casts::Types));
    builder.expr_planners().get_or_insert_default().push(Arc::new(operators::MissingOperators));
    // DataFusion's own coercion comes second, because it hides the types that the user wrote.
    builder.analyzer().get_or_insert_default().rules.insert(0, Arc::new(analyzer::Resolve));
    *context.state_ref().write() = builder.build();
    functions::declare(context);
}

/// The types of a plan's results. Before analysis, a `UNION` or a `CASE` has only the type of its first branch.
pub fn result_schema(state: &SessionState, plan: &LogicalPlan) -> SchemaRef {
    let analyzed = state.analyzer().execute_and_check(plan.clone(), state.config_options(), |_, _| {});
    // Running the plan repeats the analysis, and reports its error.
    analyzed.as_ref().unwrap_or(plan).schema().inner().clone()
}
