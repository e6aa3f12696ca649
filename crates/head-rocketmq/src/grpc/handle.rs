// SPDX-License-Identifier: Apache-2.0
//! The receipt handle, which is opaque to clients.
//!
//! ```text
//! group's CRC-32 . partition . offset . stamp . end of the invisible time . lite topic      (numbers in hex)
//! ```
//! A handle needs no state in the head, so a handle works on any connection and after a restart.
//! A handle grants nothing: the ledger judges the receipt, and the request's own group and topic decide the rights.

use super::messages::Status;
use super::status::Code;
use kernel::api::lease::Receipt;
use model::{Offset, PartitionId};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Handle<'a> {
    pub receipt: Receipt,
    /// Until this time, a repeated acknowledgement succeeds. Renewals keep the receipt valid beyond this time.
    pub until_ms: u64,
    /// Set if the lease is on a lite topic.
    pub lite: Option<&'a str>,
}

impl<'a> Handle<'a> {
    pub fn write(&self, group: &str) -> String {
        let Receipt { partition: PartitionId(partition), offset: Offset(offset), stamp } = self.receipt;
        let group = crc32fast::hash(group.as_bytes());
        let lite = self.lite.unwrap_or_default();
        format!("{group:x}.{partition:x}.{offset:x}.{stamp:x}.{:x}.{lite}", self.until_ms)
    }

    pub fn read(text: &'a str, group: &str) -> Result<Handle<'a>, Status> {
        Handle::parse(text, group).ok_or_else(|| Code::InvalidReceiptHandle.because("the group got no such handle"))
    }

    fn parse(text: &'a str, group: &str) -> Option<Handle<'a>> {
        let mut fields = text.splitn(6, '.');
        let mut number = || u64::from_str_radix(fields.next()?, 16).ok();
        number().filter(|crc| *crc == u64::from(crc32fast::hash(group.as_bytes())))?;
        let receipt = Receipt { partition: PartitionId(number()?), offset: Offset(number()?), stamp: number()? };
        Some(Handle { receipt, until_ms: number()?, lite: Some(fields.next()?).filter(|name| !name.is_empty()) })
    }
}
