// SPDX-License-Identifier: Apache-2.0
//! Keeper of broker and group settings. It also sends every request that describes the broker.
//!
//! Checked across every fault:
//! - A setting has its last acknowledged value.
//! - The cluster id, the broker and the supported API versions never change.
//! - No producer id is issued twice.
//! - No request causes a reassignment, a leader change or a move to another directory.

use super::super::shared::{Shared, TOPIC};
use super::{ChangeOutcome, Keeper, told};
use checker::rng::Rng;
use rig::kafka::admin::{Change, DescribedCluster, Resource};
use rig::kafka::{Code, Connection, WireError};
use std::collections::BTreeMap;

/// Resource, setting and value range. None of these settings affects the other clients.
const REGISTERS: [(Resource, &str, std::ops::Range<u64>); 2] = [
    (Resource::Broker, "background.threads", 1..100),
    (Resource::Group, "consumer.session.timeout.ms", 45_000..60_000),
];

struct Register {
    kind: Resource,
    name: String,
    setting: &'static str,
    values: std::ops::Range<u64>,
    value: Option<String>,
    /// The value if the change with an unknown outcome was applied.
    or: Option<Option<String>>,
}

/// Responses that must never change.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Constants {
    cluster: DescribedCluster,
    versions: Vec<(i16, i16, i16)>,
    quorum_leader: i32,
    coordinator: i32,
}

/// The keeper of settings.
pub struct Settings {
    registers: Vec<Register>,
    constants: Option<Constants>,
}

impl Settings {
    pub fn new(named: u32) -> Settings {
        let register = |(kind, setting, values)| Register {
            kind,
            // The empty name means all brokers.
            name: if kind == Resource::Broker { String::new() } else { format!("configured-{named}") },
            setting,
            values,
            value: None,
            or: None,
        };
        Settings { registers: REGISTERS.into_iter().map(register).collect(), constants: None }
    }
}

impl Keeper for Settings {
    type Link = Connection;

    fn verify(&mut self, connection: &mut Connection, shared: &Shared) -> Result<(), WireError> {
        for register in &mut self.registers {
            register.verify(connection, shared, self.constants.is_none())?;
        }
        let constants = Constants {
            cluster: connection.describe_cluster()?,
            versions: connection.api_versions()?,
            quorum_leader: connection.describe_quorum()?,
            coordinator: connection.find_coordinator("anybody")?,
        };
        match &self.constants {
            Some(known) if *known != constants => {
                shared.broken(format!("the broker's description changed from {known:?} to {constants:?}"));
            }
            _ => self.constants = Some(constants),
        }
        let (topics, _) = connection.metadata_of_all()?;
        let in_log_dirs = connection.describe_log_dirs()?;
        if topics == 0 || in_log_dirs == 0 {
            shared.broken(format!("there are {topics} topics, {in_log_dirs} of them in log directories"));
        }
        let moving = connection.list_partition_reassignments()?;
        if moving > 0 {
            shared.broken(format!("{moving} topics are being moved"));
        }
        connection.update_feature("group.version", 1)?;
        connection.list_config_resources().map(drop)
    }

    fn change(&mut self, connection: &mut Connection, shared: &Shared, rng: &mut Rng) -> Result<(), WireError> {
        match rng.below(10) {
            0 => {
                let (id, _) = connection.init_producer_id()?;
                shared.producer_given(id);
            }
            1 => match connection.elect_leader(TOPIC, 0) {
                Err(WireError::Refused { code: Code::ELECTION_NOT_NEEDED, .. }) => {}
                answer => stays(answer, "electing a leader", shared)?,
            },
            2 => {
                let answer = connection.move_partition(TOPIC, 0, i32::MAX);
                if answer.is_ok() {
                    shared.broken("a partition was moved to a broker that does not exist".to_owned());
                }
                stays(answer, "moving a partition", shared)?;
            }
            3 => {
                let answer = connection.move_log_dir("/nowhere", TOPIC, 0);
                if answer.is_ok() {
                    shared.broken("a partition was put into a directory that does not exist".to_owned());
                }
                stays(answer, "moving a partition's directory", shared)?;
            }
            _ => {
                let at = rng.below(self.registers.len() as u64) as usize;
                self.registers[at].change(connection, shared, rng)?;
            }
        }
        Ok(())
    }
}

/// Handles the response to a request that has no effect. Only a connection failure is an error.
fn stays(answer: Result<(), WireError>, what: &str, shared: &Shared) -> Result<(), WireError> {
    match answer {
        Ok(()) | Err(WireError::Refused { .. }) => Ok(()),
        Err(error @ WireError::Io(_)) => Err(error),
        Err(error) => {
            shared.refuse(format!("{what}: {error}"));
            Ok(())
        }
    }
}

impl Register {
    fn verify(&mut self, connection: &mut Connection, shared: &Shared, first: bool) -> Result<(), WireError> {
        let given = connection.given_settings(self.kind, &self.name)?;
        let found = given.get(self.setting).cloned();
        let or = self.or.take();
        if found != self.value && or.as_ref() != Some(&found) && !first {
            shared.broken(format!(
                "{} of {:?} {:?} is {found:?}, expected {:?} or {or:?}",
                self.setting, self.kind, self.name, self.value
            ));
        }
        self.value = found;
        Ok(())
    }

    fn change(&mut self, connection: &mut Connection, shared: &Shared, rng: &mut Rng) -> Result<(), WireError> {
        let value = rng.within(self.values.clone()).to_string();
        let what = format!("{} of {:?} {:?}", self.setting, self.kind, self.name);
        let then = if rng.once_in(4) { None } else { Some(value) };
        self.or = Some(then.clone());
        let answer = if rng.once_in(3) {
            let all: BTreeMap<String, String> = then.iter().map(|to| (self.setting.to_owned(), to.clone())).collect();
            connection.alter_settings(self.kind, &self.name, &all)
        } else {
            let change = then.as_deref().map_or(Change::Delete, Change::Set);
            connection.change_setting(self.kind, &self.name, self.setting, change)
        };
        match told(answer, &what, shared)? {
            ChangeOutcome::Done => self.value = self.or.take().unwrap_or_default(),
            ChangeOutcome::Refused => self.or = None,
        }
        Ok(())
    }
}
