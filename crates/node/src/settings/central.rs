// SPDX-License-Identifier: Apache-2.0
//! The settings that a running node uses: its own sources, with the central values in place of defaults.
//!
//! Owns: the moment at which a central value counts. A live value counts with its revision. Any other value counts if
//! the registry held that value at the node's start, and is pending otherwise.
//! Must not know: how a part of the node acts on a live value, or how central values change.
//!
//! Invariant: a central value that this version cannot read costs a warning, and never the start.

use super::{Loaded, Settings, Source, show};
use contract::settings::{Declaration, Scope};
use kernel::auth::documents::Documents;
use ops::admin::settings::{Central, NodeSettings, Setting, read_central};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

/// Follows the central values in the catalog.
pub struct Effective {
    /// The file, the environment and the flags.
    own: Loaded,
    current: Mutex<Arc<Current>>,
    /// Each turn of a connection reads these two, so they need no lock.
    write_stall_us: AtomicU64,
    request_us_max: AtomicU64,
}

/// The node's settings under one revision.
pub struct Current {
    pub loaded: Loaded,
    pub report: Arc<NodeSettings>,
    /// The document that held the central values.
    document: Option<Arc<str>>,
}

impl Effective {
    /// Begins without central values, because the log is not open yet.
    pub fn new(own: Loaded) -> Effective {
        let current = Current::new(own.clone(), &own, &Central::default(), None);
        let effective = Effective {
            own,
            current: Mutex::new(Arc::new(current)),
            write_stall_us: Default::default(),
            request_us_max: Default::default(),
        };
        effective.set_timeouts(&effective.own.settings);
        effective
    }

    pub fn current(&self) -> Arc<Current> {
        self.current.lock().clone()
    }

    /// `connections.write_stall_ms`, in microseconds.
    pub fn write_stall_us(&self) -> u64 {
        self.write_stall_us.load(Relaxed)
    }

    /// `connections.request_ms_max`, in microseconds.
    pub fn request_us_max(&self) -> u64 {
        self.request_us_max.load(Relaxed)
    }

    /// Takes all central values. Call this once, when the catalog has arrived and before clients can connect.
    pub fn start(&self, documents: &Documents) -> Arc<Current> {
        self.take(&mut self.current.lock(), documents, &[Scope::Live, Scope::Restart])
    }

    /// Takes the live values of a new revision. Without a new revision, the result is the same `Arc` as before.
    ///
    /// The lock covers the call of `newest`, so a slow caller cannot bring an old revision back.
    pub fn refresh(&self, newest: impl FnOnce() -> Documents) -> Arc<Current> {
        let mut current = self.current.lock();
        let documents = newest();
        if Central::text(&documents) == current.document.as_ref() {
            return current.clone();
        }
        self.take(&mut current, &documents, &[Scope::Live])
    }

    fn take(&self, current: &mut Arc<Current>, documents: &Documents, scopes: &[Scope]) -> Arc<Current> {
        let central = Central::read(documents).unwrap_or_else(|error| {
            tracing::warn!(%error, "the node ignores the central settings");
            Central::default()
        });
        let next_start = self.with_central(&central);
        let mut loaded = current.loaded.clone();
        for Declaration { name, .. } in self.own.heads.settings().filter(|setting| scopes.contains(&setting.scope)) {
            loaded.values.0.insert(name, next_start.values.0[name].clone());
            loaded.sources.insert(name, next_start.sources[name].clone());
        }
        loaded.settings = Settings::from_values(&loaded.values);
        self.set_timeouts(&loaded.settings);
        *current = Arc::new(Current::new(loaded, &next_start, &central, Central::text(documents).cloned()));
        current.clone()
    }

    /// Returns the values and the sources that a start would have.
    fn with_central(&self, central: &Central) -> Loaded {
        let mut merged = self.own.clone();
        if self.own.settings.ignore_central_settings {
            return merged;
        }
        for (name, text) in &central.values {
            let setting = self.own.heads.settings().find(|setting| setting.name == name);
            let setting = setting.ok_or_else(|| format!("unknown setting {name}"));
            match setting.and_then(|setting| Ok((setting.name, read_central(setting, text)?))) {
                Ok((name, value)) if self.own.sources[name] == Source::Default => {
                    merged.values.0.insert(name, value);
                    merged.sources.insert(name, Source::Central);
                }
                Ok(_) => {}
                Err(why) => tracing::warn!(why, "the node ignores a central setting"),
            }
        }
        merged
    }

    fn set_timeouts(&self, settings: &Settings) {
        self.write_stall_us.store(settings.connections_write_stall_ms * 1000, Relaxed);
        self.request_us_max.store(settings.connections_request_ms_max * 1000, Relaxed);
    }
}

impl Current {
    fn new(loaded: Loaded, next_start: &Loaded, central: &Central, document: Option<Arc<str>>) -> Current {
        let row = |setting: &Declaration| {
            let value = &loaded.values.0[setting.name];
            let next = &next_start.values.0[setting.name];
            Setting {
                name: setting.name.to_owned(),
                scope: setting.scope.name().to_owned(),
                value: setting.kind.write(value),
                source: loaded.sources[setting.name].to_string(),
                central: central.values.get(setting.name).cloned(),
                pending: (next != value).then(|| setting.kind.write(next)),
                default: setting.default.to_owned(),
                allowed: setting.kind.range(),
                meaning: setting.meaning.to_owned(),
            }
        };
        let revision = central.revision;
        let ignores_central = loaded.settings.ignore_central_settings;
        let report = NodeSettings { revision, ignores_central, settings: show::shown(&loaded).map(row).collect() };
        Current { loaded, report: Arc::new(report), document }
    }
}
