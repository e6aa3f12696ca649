// SPDX-License-Identifier: Apache-2.0
//! Settings declared as data, by the node and by each head.
//!
//! One declaration yields the flag, the environment variable, the key in the file, the help text and a typed field.
//! A name states its unit (`_bytes`, `_ms`), and a bound ends in `_max`.
//!
//! Must not know: which settings exist, or which source wins.

mod value;

pub use value::{Kind, Value, read_host};

use core::any::Any;
use core::net::SocketAddr;
use std::collections::BTreeMap;
use std::path::PathBuf;

pub const KIB: u64 = 1 << 10;
pub const MIB: u64 = 1 << 20;
pub const GIB: u64 = 1 << 30;
pub const TIB: u64 = 1 << 40;
pub const SECOND: u64 = 1_000;
pub const DAY: u64 = 24 * 3_600 * SECOND;

/// The remark of a live setting that a session reads when its client connects.
pub const NEW_CONNECTIONS: &str = "Open connections keep the old value.";
/// The reasons that local settings of the node and of several heads share.
pub const OWN_ADDRESS: &str = "Each node has its own addresses, and binds them at its start.";
pub const GUARDS_ACCESS: &str = "Controls access, so a stolen administrator's login must not be able to change it.";
pub const EXPIRES_DATA: &str = "A starting node removes old data before it knows the central values.";

/// Whether a setting can have a central value, and when a node follows that value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scope {
    /// Every node follows a central value within two seconds. `live_settings` in the binary's tests demands a
    /// probe for each such setting.
    Live,
    /// A node follows a central value from its next start. Nothing may read the setting before the log is open, so
    /// no coordinator may read the setting.
    Restart,
    /// Never central: the node needs the setting before its log opens, or the setting protects the node.
    Local,
}

impl Scope {
    /// The name in lists and in the APIs.
    pub fn name(self) -> &'static str {
        match self {
            Scope::Live => "live",
            Scope::Restart => "restart",
            Scope::Local => "local",
        }
    }
}

/// One setting.
#[derive(Clone, Copy, Debug)]
pub struct Declaration {
    pub name: &'static str,
    pub kind: Kind,
    /// Written as in the settings file.
    pub default: &'static str,
    /// The optional flag and its value placeholder.
    pub flag: Option<(&'static str, &'static str)>,
    pub meaning: &'static str,
    pub scope: Scope,
    /// Why the setting is not live. For a live setting, the things that a change does not reach, or nothing.
    pub scope_remark: &'static str,
}

/// Two settings whose values are valid alone, but do not work together.
#[derive(Clone, Copy, Debug)]
pub struct Conflict {
    pub names: [&'static str; 2],
    /// The words between the two names, such as "must not exceed".
    pub rule: &'static str,
}

impl Declaration {
    /// The environment variable.
    pub fn env(&self) -> String {
        env_of(self.name)
    }
}

/// The environment variable for the setting with this name.
pub fn env_of(name: &str) -> String {
    format!("POLYLOG_{}", name.replace('.', "_").to_ascii_uppercase())
}

/// A Rust type for a setting's value.
pub trait FromValue {
    /// Converts a parsed value. Panics if the declared kind does not match the type.
    fn from_value(value: Value) -> Self;
}

macro_rules! from_value {
    ($type:ty, $($pattern:pat => $result:expr),+) => {
        impl FromValue for $type {
            fn from_value(value: Value) -> $type {
                match value {
                    $($pattern => $result,)+
                    other => unreachable!("the kind of a setting goes with its type: {other:?}"),
                }
            }
        }
    };
}

from_value!(u64, Value::Number(number) => number);
from_value!(Option<u64>, Value::Number(number) => Some(number), Value::Auto => None);
from_value!(Vec<u64>, Value::Numbers(numbers) => numbers);
from_value!(bool, Value::Switch(on) => on);
from_value!(String, Value::Text(text) => text);
from_value!(PathBuf, Value::Text(text) => PathBuf::from(text));
from_value!(SocketAddr, Value::Address(address) => address);
from_value!(Option<SocketAddr>, Value::Address(address) => Some(address), Value::Off => None);

/// The validated value of every declared setting, by name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Values(pub BTreeMap<&'static str, Value>);

impl Values {
    /// The values in a [`kernel::api::coordinator::ShardChange::Settings`].
    ///
    /// # Panics
    /// If the node has passed another type, which is a bug.
    pub fn of_change(settings: &dyn Any) -> &Values {
        settings.downcast_ref().expect("the node passes its values")
    }

    /// # Panics
    /// If no setting of that name and type is declared, which is a bug in the caller.
    pub fn get<T: FromValue>(&self, name: &str) -> T {
        T::from_value(self.0.get(name).unwrap_or_else(|| panic!("the setting {name} is not declared")).clone())
    }
}

/// Declares a struct of typed settings, with the constant `LIST` and the constructor `from_values`.
///
/// Each row reads `field: Type = "name", kind, "default", flag, "Meaning.";`. One of these precedes each row:
/// `#[scope(Live)]`, `#[scope(Live, remark)]`, `#[scope(Restart, reason)]` or `#[scope(Local, reason)]`. A row without
/// its scope or its reason does not compile.
#[macro_export]
macro_rules! declare_settings {
    (
        $visibility:vis struct $settings:ident;
        $(
            #[scope($scope:ident $(, $remark:expr)?)]
            $field:ident: $type:ty = $name:literal, $kind:expr, $default:literal, $flag:expr, $meaning:literal;
        )+
    ) => {
        #[derive(Clone, Debug, PartialEq, Eq)]
        $visibility struct $settings {
            $(#[doc = $meaning] pub $field: $type,)+
        }

        $(const _: () = assert!(
            matches!($crate::settings::Scope::$scope, $crate::settings::Scope::Live)
                || ![$($remark,)? ""][0].is_empty(),
            concat!($name, " is not live, so its scope needs a reason"),
        );)+

        impl $settings {
            /// The declarations, in display order.
            pub const LIST: &[$crate::settings::Declaration] = &[$($crate::settings::Declaration {
                name: $name, kind: $kind, default: $default, flag: $flag, meaning: $meaning,
                scope: $crate::settings::Scope::$scope, scope_remark: [$($remark,)? ""][0],
            },)+];

            pub fn from_values(values: &$crate::settings::Values) -> $settings {
                $settings { $($field: values.get($name),)+ }
            }
        }
    };
}
