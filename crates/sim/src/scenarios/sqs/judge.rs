// SPDX-License-Identifier: Apache-2.0
//! The guarantees of a FIFO queue, as its applications can see them.
//!
//! Owns: the outcome of each message. Must not know: HTTP.

use crate::scenarios::drive::Checked;

/// The queue, or its dead-letter queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QueueRole {
    Main,
    Dead,
}

#[derive(Clone, Debug, Default)]
struct Message {
    group: usize,
    /// The `MessageId` of the first answer that has named one.
    id: Option<String>,
    is_delete_asked: bool,
    /// The time of the first confirmed deletion, by place.
    deleted_us: [Option<u64>; 2],
    /// A later message of the group has arrived before any deletion, so this message must be a dead letter.
    is_passed: bool,
    is_dead: bool,
}

/// The messages by number. A group's messages are sent one after the other, in the order of their numbers.
#[derive(Default)]
pub struct Judge {
    messages: Vec<Message>,
}

impl Judge {
    /// Returns the number of a new message.
    pub fn add(&mut self, group: usize) -> usize {
        self.messages.push(Message { group, ..Message::default() });
        self.messages.len() - 1
    }

    /// Every answer about a message names the same id, however often the message was sent.
    pub fn identified(&mut self, number: usize, id: &str) -> Checked {
        let known = self.messages[number].id.get_or_insert_with(|| id.to_owned());
        if known == id { Ok(()) } else { Err(format!("a repeated send is stored twice: message {number}")) }
    }

    /// Takes the messages of a receive that began at `asked_us`.
    pub fn received(&mut self, place: QueueRole, numbers: &[usize], asked_us: u64) -> Checked {
        for (at, number) in numbers.iter().copied().enumerate() {
            let Message { group, deleted_us, .. } = self.messages[number];
            if deleted_us[place as usize].is_some_and(|deleted_us| deleted_us < asked_us) {
                return Err(format!("a deleted message has come back: message {number} in {place:?}"));
            }
            self.messages[number].is_dead |= place == QueueRole::Dead;
            let earlier = self.messages[..number].iter_mut().enumerate().filter(|(_, earlier)| earlier.group == group);
            for (earlier_number, earlier) in earlier.filter(|_| place == QueueRole::Main) {
                if numbers[at..].contains(&earlier_number) {
                    return Err(format!("an answer has a group out of order: {numbers:?}"));
                }
                earlier.is_passed |= !earlier.is_delete_asked && !numbers.contains(&earlier_number);
            }
        }
        Ok(())
    }

    pub fn delete_asked(&mut self, number: usize) {
        self.messages[number].is_delete_asked = true;
    }

    pub fn deleted(&mut self, place: QueueRole, number: usize, now_us: u64) {
        self.messages[number].deleted_us[place as usize].get_or_insert(now_us);
    }

    /// Every message is deleted, and every passed message has shown up as a dead letter.
    pub fn check_complete(&self) -> Checked {
        for (number, message) in self.messages.iter().enumerate() {
            if message.deleted_us == [None; 2] {
                return Err(format!("message {number} has not arrived: {message:?}"));
            }
            if message.is_passed && !message.is_dead {
                return Err(format!("message {number} was overtaken within its group: {message:?}"));
            }
        }
        Ok(())
    }
}
