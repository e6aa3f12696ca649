// SPDX-License-Identifier: Apache-2.0
//! The length limits of the queues of sessions and shares, and the drops that follow from those limits.
//!
//! The kernel keeps QoS 0 messages within a fraction of a queue's limits. A queue gets that fraction on top of the
//! settings, so QoS 1 and 2 messages always have the whole of `mqtt.queue_bytes_max` to themselves.

use super::Sessions;
use super::store::Table;
use crate::Settings;
use crate::settings::QUEUE_BYTES_MIN;
use contract::settings::MIB;
use kernel::api::coordinator::InlineResult;
use kernel::api::queue::{Alter, Declared, Lifetime, QueueSettings};
use kernel::telemetry::drops::DropReason;
use kernel::{Command, Reply, ledger::queue};
use model::NamespaceId;
use std::sync::Arc;

/// By default, a queue may fill this fraction of the disk.
const STORAGE_DIVISOR: u64 = 10;
/// The limit in bytes counts payloads only. A message without a payload takes about this much of the disk.
const MESSAGE_BYTES_MIN: u64 = 128;
/// The queue of a clean session is in memory.
const CLEAN_BYTES_MAX: u64 = 32 * MIB;
const CLEAN_MESSAGES_MAX: u64 = 50_000;

/// The settings that all queues of a [`Table`] share.
pub(super) fn queue_settings(settings: &Settings, storage_bytes: u64) -> [Arc<QueueSettings>; 2] {
    let bytes = settings.queue_bytes_max.unwrap_or((storage_bytes / STORAGE_DIVISOR).max(QUEUE_BYTES_MIN));
    let messages = settings.queue_messages_max.unwrap_or(bytes / MESSAGE_BYTES_MIN);
    let queue = |life: Lifetime, messages: u64, bytes: u64| {
        let with_qos0 = |max: u64| Some(max + max / (life.best_effort_divisor() - 1));
        let records_max = with_qos0(messages);
        let bytes_max = with_qos0(bytes);
        let ledger = Arc::new(queue::Settings { records_max, bytes_max, ..queue::Settings::default() });
        Arc::new(QueueSettings { life, ledger, ..QueueSettings::default() })
    };
    [
        queue(Lifetime::Durable, messages, bytes),
        queue(Lifetime::Volatile, messages.min(CLEAN_MESSAGES_MAX), bytes.min(CLEAN_BYTES_MAX)),
    ]
}

/// The setting that an MQTT operator knows for a drop from the queue of a session or a share.
pub(super) fn setting_of(reason: DropReason) -> Option<&'static str> {
    match reason {
        DropReason::Overflow | DropReason::Shed => Some("mqtt.queue_bytes_max or mqtt.queue_messages_max"),
        DropReason::Expired => Some("Message Expiry Interval"),
        DropReason::TooLarge => Some("Maximum Packet Size"),
        DropReason::Deleted => Some("Clean Start or Session Expiry Interval"),
        _ => None,
    }
}

impl Sessions {
    /// Gives a durable queue from an earlier start the current limits, unless an operator's policy has changed it.
    pub(super) fn renew_limits(&mut self, namespace: NamespaceId, results: &[InlineResult]) {
        let settings = self.queue_settings[Table::Durable as usize].clone();
        for result in results {
            if let Reply::Queue(Ok(Declared { object: queue, .. })) = &result.reply
                && (queue.settings.life, queue.settings.stored.len()) == (Lifetime::Durable, 0)
                && queue.settings != settings
                && !self.is_disk_full()
            {
                let name = queue.name.clone();
                let seen = queue.settings.clone();
                self.run_inline(namespace, Command::AlterQueue(Alter { name, seen, settings: settings.clone() }));
            }
        }
    }
}
