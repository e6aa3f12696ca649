// SPDX-License-Identifier: Apache-2.0
//! A printed table of figures with fixed goals, for the measurements that have no peer.

use rig::broker::{Broker, BrokerPlan};
use std::error::Error;
use std::time::Duration;

const START_TIMEOUT: Duration = Duration::from_secs(120);

pub type Outcome<T> = Result<T, Box<dyn Error + Send + Sync>>;

#[derive(Clone, Copy)]
pub enum Goal {
    AtMost(f64),
    AtLeast(f64),
}

pub struct GoalTable {
    is_met: bool,
}

impl GoalTable {
    /// Prints the head of the table.
    pub fn begin() -> GoalTable {
        println!("| measure | Polylog | goal | |\n|---|---|---|---|");
        GoalTable { is_met: true }
    }

    pub fn row(&mut self, measure: &str, figure: f64, goal: Goal) {
        let (is_met, goal) = match goal {
            Goal::AtMost(bound) => (figure <= bound, format!("at most {bound}")),
            Goal::AtLeast(bound) => (figure >= bound, format!("at least {bound}")),
        };
        println!("| {measure} | {figure:.1} | {goal} | {} |", if is_met { "met" } else { "**missed**" });
        self.is_met &= is_met;
    }

    /// True if every row has met its goal.
    pub fn is_met(&self) -> bool {
        self.is_met
    }
}

/// Runs `work` against a new broker, and then deletes the broker's data.
pub fn on_broker(plan: &BrokerPlan, work: &mut dyn FnMut(&Broker) -> Outcome<()>) -> Outcome<()> {
    let broker = Broker::start(plan, START_TIMEOUT)?;
    let done = work(&broker);
    broker.kill()?;
    std::fs::remove_dir_all(&plan.data_dir)?;
    done
}
