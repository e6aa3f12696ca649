// SPDX-License-Identifier: Apache-2.0
//! `polylog shard plan`: each node's load against the mean, and the moves that will follow.

use crate::outcome::CommandError;
use crate::remote::api::{Api, parse};
use crate::terminal::output::Column::{Number, Text};
use crate::terminal::output::{Output, Table};
use ops::admin::placement::Placement;
use ops::text::bytes;

pub fn plan(api: &Api) -> Result<(), CommandError> {
    let placement: Placement = parse(api.call("the plan", "GET", "placement", None)?)?;
    let load = |per_s| format!("{}/s", bytes(per_s));
    let mut nodes = Table::new(&[Number("NODE"), Text("POOL"), Number("CAPACITY"), Number("LOAD"), Number("OF MEAN")]);
    for node in &placement.nodes {
        let pool = node.pool.clone().unwrap_or("-".to_owned());
        let share = node.percent_of_mean.map_or("-".to_owned(), |percent| format!("{percent} %"));
        nodes.row([node.id.to_string(), pool, node.capacity.to_string(), load(node.load), share]);
    }
    let mut moves =
        Table::new(&[Number("SHARD"), Number("FROM"), Number("TO"), Number("LOAD"), Text("WHY"), Text("WHEN")]);
    for it in &placement.planned {
        let [shard, from, to] = [it.shard, it.from, it.to].map(|number| number.to_string());
        moves.row([shard, from, to, load(it.load), it.reason.words().0.to_owned(), it.when().0.to_owned()]);
    }
    let moves = if placement.planned.is_empty() { "No move is planned.\n".to_owned() } else { moves.to_text() };
    let nodes = (!placement.nodes.is_empty()).then(|| nodes.to_text());
    Output::new(api.json).document_or_texts(&placement, nodes.into_iter().chain([moves]))
}
