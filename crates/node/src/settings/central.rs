// SPDX-License-Identifier: Apache-2.0
//! The settings that a running node uses: its own sources, with the central values in place of defaults.
//!
//! Owns: the moment at which a central value counts. A live value counts with its revision. Any other value counts if
//! the registry held that value at the node's start, and is pending otherwise.
//! Must not know: how a part of the node acts on a live value, or how central values change.
//!
//! Invariant: a central value that this version cannot read, or that conflicts with one of the node's own values,
//! costs a warning, and never the start.

use super::{Loaded, Settings, Source, show};
use contract::settings::{Conflict, Declaration, Scope, Values};
use kernel::auth::documents::Documents;
use ops::admin::settings::{Central, NodeSettings, Setting, Texts, read_central};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use tokio::sync::watch;

/// Follows the central values in the catalog.
pub struct Effective {
    /// The file, the environment and the flags.
    own: Loaded,
    current: Mutex<Arc<Current>>,
    /// Counts the changes of `current`. Each turn of a shard reads the count, so it needs no lock.
    edition: AtomicU64,
    changes: watch::Sender<()>,
    /// Each turn of a connection reads these two, so they need no lock.
    write_stall_us: AtomicU64,
    request_us_max: AtomicU64,
}

/// The node's settings under one revision.
pub struct Current {
    pub loaded: Loaded,
    /// The values of `loaded`, for the parts that do not know that type.
    pub values: Arc<Values>,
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
            edition: AtomicU64::new(0),
            changes: watch::Sender::new(()),
            write_stall_us: Default::default(),
            request_us_max: Default::default(),
        };
        effective.set_timeouts(&effective.own.settings);
        effective
    }

    pub fn current(&self) -> Arc<Current> {
        self.current.lock().clone()
    }

    /// Returns the values if they have changed since the edition `seen`, and advances `seen`. A caller starts with 0.
    #[inline]
    pub fn newer_than(&self, seen: &mut u64) -> Option<Arc<Values>> {
        let edition = self.edition.load(Acquire);
        (std::mem::replace(seen, edition) != edition).then(|| self.current().values.clone())
    }

    /// Wakes its holder after each later change.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    /// Explains why these central values do not work together, on this node or on a node without values of its own.
    pub fn conflict(&self, central: &Texts) -> Option<String> {
        let mut plain = self.own.clone();
        plain.values = super::defaults(plain.heads);
        plain.sources.values_mut().for_each(|source| *source = Source::Default);
        [&self.own, &plain].into_iter().find_map(|own| {
            let merged = merge(own, central);
            central_conflicts(&merged).first().map(|conflict| explain(&merged, conflict))
        })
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
        self.edition.fetch_add(1, Release);
        self.changes.send_replace(());
        current.clone()
    }

    /// Returns the values and the sources that a start would have.
    fn with_central(&self, central: &Central) -> Loaded {
        if self.own.settings.ignore_central_settings {
            return self.own.clone();
        }
        let mut merged = merge(&self.own, &central.values);
        // The node that stored the values could not know this node's own.
        for conflict in central_conflicts(&merged) {
            tracing::warn!(why = explain(&merged, &conflict), "the node ignores a central setting");
            for name in conflict.names {
                merged.values.0.insert(name, self.own.values.0[name].clone());
                merged.sources.insert(name, self.own.sources[name].clone());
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
                scope_remark: setting.scope_remark.to_owned(),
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
        Current { values: Arc::new(loaded.values.clone()), loaded, report: Arc::new(report), document }
    }
}

/// Puts the central values in place of the defaults of `own`.
fn merge(own: &Loaded, central: &Texts) -> Loaded {
    let mut merged = own.clone();
    for (name, text) in central {
        let setting = own.heads.settings().find(|setting| setting.name == name);
        let setting = setting.ok_or_else(|| format!("unknown setting {name}"));
        match setting.and_then(|setting| Ok((setting.name, read_central(setting, text)?))) {
            Ok((name, value)) if own.sources[name] == Source::Default => {
                merged.values.0.insert(name, value);
                merged.sources.insert(name, Source::Central);
            }
            Ok(_) => {}
            Err(why) => tracing::warn!(why, "the node ignores a central setting"),
        }
    }
    merged
}

/// The conflicts in which a central value has a part.
fn central_conflicts(merged: &Loaded) -> Vec<Conflict> {
    let mut conflicts = merged.heads.conflicts(&merged.values);
    conflicts.retain(|conflict| conflict.names.iter().any(|name| merged.sources[name] == Source::Central));
    conflicts
}

fn explain(merged: &Loaded, conflict: &Conflict) -> String {
    let [first, second] = conflict.names.map(|name| {
        let value = super::declaration(merged.heads, name).kind.write(&merged.values.0[name]);
        format!("{name} ({value}, {})", merged.sources[name])
    });
    format!("{first} {} {second}", conflict.rule)
}
