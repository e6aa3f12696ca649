// SPDX-License-Identifier: Apache-2.0
//! The objects through which the command `polylog backup` and the nodes talk.
//!
//! ```text
//! backup/order                                the running and the last backup; only the command writes it
//! backup/cut/<order>/cut                      the leader's answer
//! backup/cut/<order>/obstacle                 the reason why the leader has no answer yet
//! backup/cut/<order>/<attempt>-<shard>-<epoch>  the image of one shard, laid out like a tiered node's backup
//! ```
//! The other objects are a line with the CRC-32C in hexadecimal, and then JSON.
//! Must not know: when an object is written.

use crate::members::checksum_line;
use bytes::Bytes;
use model::storage::ShardImage;
use model::{ShardEpoch, ShardId};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use storage::tiered::formats;

pub const ORDER: &str = "backup/order";
/// The prefix of all answers. The command deletes these objects when it ends.
pub const CUTS: &str = "backup/cut/";

/// The command's word to the nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Order {
    /// Counts only while the value keeps changing, because a killed command leaves the value behind.
    pub running: Option<Running>,
    pub last: Option<Finished>,
}

/// A backup that wants a cut, and then the cut's blobs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Running {
    /// A random number. Each number gets one cut.
    pub id: u64,
    /// Grows with every renewal.
    pub beat: u64,
    pub target: String,
    pub copied_bytes: u64,
    /// The bytes that the target lacked, or 0 before the cut.
    pub total_bytes: u64,
}

/// The newest backup that reached its target.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finished {
    pub target: String,
    /// The number of the instant in the target.
    pub instant: u64,
    pub taken_ms: u64,
    /// The size of the instant, including the objects that the target had already.
    pub bytes: u64,
}

/// Names the images of one instant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cut {
    pub attempt: u64,
    /// The images hold everything that was acknowledged before this time of the leader's wall clock.
    pub taken_ms: u64,
    /// The epoch of each shard, by number.
    pub epochs: Vec<u32>,
}

pub fn cut_key(order: u64) -> String {
    format!("{CUTS}{order:016x}/cut")
}

pub fn obstacle_key(order: u64) -> String {
    format!("{CUTS}{order:016x}/obstacle")
}

pub fn image_key(order: u64, attempt: u64, shard: ShardId, epoch: ShardEpoch) -> String {
    format!("{CUTS}{order:016x}/{attempt:016x}-{:04x}-{:08x}", shard.0, epoch.0)
}

pub fn encode(value: &impl Serialize) -> Bytes {
    let body = serde_json::to_vec(value).expect("numbers, texts and lists always have a JSON form");
    [checksum_line(&body).as_bytes(), &body].concat().into()
}

/// Returns `None` for damaged bytes, and for JSON of another shape.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    let (_, body) = bytes.split_at_checked(9).filter(|(line, body)| *line == checksum_line(body).as_bytes())?;
    serde_json::from_slice(body).ok()
}

/// Encodes an image without copying its frames.
pub fn encode_image(image: &ShardImage) -> Vec<Bytes> {
    formats::encode_backup(std::slice::from_ref(image))
}

/// Returns `None` for damaged bytes.
pub fn decode_image(shard: ShardId, bytes: Bytes) -> Option<ShardImage> {
    let [mut image] = <[ShardImage; 1]>::try_from(formats::decode_backup(bytes)?).ok()?;
    image.blobs.iter_mut().for_each(|name| name.shard = shard);
    Some(image)
}
