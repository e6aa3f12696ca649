// SPDX-License-Identifier: Apache-2.0
//! An operator allows a new stored format while nodes of the previous version start, stall and stop.
//!
//! The bucket holds the identity, one announcement and one object for each node. Each request takes effect at one
//! instant, and any time may pass between two requests. The command may crash and start again.
//!
//! Invariant: no node of the previous version serves once the format is allowed.
//! Source: `crates/node/src/upgrade.rs`.

use crate::search::Model;

const OLD_NODES: usize = 2;

/// A step of the protocol that a test may omit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    Announce,
    ReadNodesAfterAnnouncing,
    LookAfterWritingOwnObject,
    CountSilentNodes,
}

pub struct Upgrade {
    pub omitted: Option<Rule>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum OldNode {
    #[default]
    Stopped,
    /// The identity and the announcement allowed a start. The node has no object yet.
    Admitted,
    Registered,
    Serving,
    /// The node stands still, and serves again when it wakes up.
    Silent,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct State {
    nodes: [OldNode; OLD_NODES],
    is_announced: bool,
    is_allowed: bool,
    /// The running command has announced the format, and has then found no older node below this index.
    nodes_read: Option<usize>,
}

#[derive(Clone, Copy, Debug)]
pub enum Step {
    /// The node's next request, or its waking.
    Advance(usize),
    Stall(usize),
    Stop(usize),
    Announce,
    ReadNode,
    RaiseIdentity,
    CrashCommand,
}

#[derive(Debug, PartialEq, Eq)]
pub struct OlderNodeServes;

impl Upgrade {
    fn keeps(&self, rule: Rule) -> bool {
        self.omitted != Some(rule)
    }

    fn advance(&self, state: &State, node: OldNode) -> OldNode {
        match node {
            OldNode::Stopped if state.is_allowed || state.is_announced => OldNode::Stopped,
            OldNode::Stopped => OldNode::Admitted,
            OldNode::Admitted => OldNode::Registered,
            OldNode::Registered if state.is_announced && self.keeps(Rule::LookAfterWritingOwnObject) => {
                OldNode::Stopped
            }
            OldNode::Registered | OldNode::Serving | OldNode::Silent => OldNode::Serving,
        }
    }

    fn blocks(&self, node: OldNode) -> bool {
        match node {
            OldNode::Stopped | OldNode::Admitted => false,
            OldNode::Registered | OldNode::Serving => self.keeps(Rule::ReadNodesAfterAnnouncing),
            OldNode::Silent => self.keeps(Rule::CountSilentNodes),
        }
    }
}

impl Model for Upgrade {
    type State = State;
    type Step = Step;
    type Violation = OlderNodeServes;

    fn steps(&self) -> Vec<Step> {
        let of_nodes = (0..OLD_NODES).flat_map(|node| [Step::Advance(node), Step::Stall(node), Step::Stop(node)]);
        of_nodes.chain([Step::Announce, Step::ReadNode, Step::RaiseIdentity, Step::CrashCommand]).collect()
    }

    fn apply(&self, mut state: State, step: Step) -> Option<State> {
        match step {
            Step::Advance(node) => state.nodes[node] = self.advance(&state, state.nodes[node]),
            Step::Stall(node) if state.nodes[node] == OldNode::Serving => state.nodes[node] = OldNode::Silent,
            Step::Stall(_) => return None,
            Step::Stop(node) => state.nodes[node] = OldNode::Stopped,
            Step::Announce => (state.is_announced, state.nodes_read) = (self.keeps(Rule::Announce), Some(0)),
            Step::ReadNode => {
                let next = state.nodes_read?;
                state.nodes_read = (!self.blocks(*state.nodes.get(next)?)).then_some(next + 1);
            }
            Step::RaiseIdentity => state.is_allowed |= state.nodes_read? == OLD_NODES,
            Step::CrashCommand => state.nodes_read = None,
        }
        Some(state)
    }

    fn violation(&self, state: &State) -> Option<OlderNodeServes> {
        (state.is_allowed && state.nodes.contains(&OldNode::Serving)).then_some(OlderNodeServes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::search::explore;

    #[test]
    fn no_older_node_serves_under_the_new_format() {
        assert_eq!(explore(&Upgrade { omitted: None }).unwrap(), 135);
    }

    #[test]
    fn each_omitted_rule_lets_an_older_node_serve() {
        use Rule::*;
        for rule in [Announce, ReadNodesAfterAnnouncing, LookAfterWritingOwnObject, CountSilentNodes] {
            assert!(explore(&Upgrade { omitted: Some(rule) }).is_err(), "{rule:?}");
        }
    }
}
