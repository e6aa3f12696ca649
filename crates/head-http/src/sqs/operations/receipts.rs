// SPDX-License-Identifier: Apache-2.0
//! `DeleteMessage`, `ChangeMessageVisibility` and their batches.
//!
//! Owns: the answer to a receipt whose lease has ended.
//!
//! | the receipt | delete, standard | delete, FIFO | change, standard | change, FIFO |
//! |---|---|---|---|---|
//! | ended, and still the newest | deletes | fails | hides the message again | fails |
//! | older than another delivery | succeeds without effect | fails | fails | fails |
//! | of a deleted message | succeeds | succeeds | fails | fails |
//!
//! Source: AWS's answers as LocalStack has recorded them in `tests/aws/services/sqs/test_sqs.snapshot.json`. No record
//! shows a late change in a FIFO queue, which follows the late deletion here.

use super::{Outcome, Service, completed, invalid, within};
use crate::receipt;
use crate::sqs::errors;
use crate::sqs::queue::{Queue, Use};
use crate::sqs::table::VISIBILITY_S;
use crate::sqs::wire::{Code, Deletion, SqsError, VisibilityChange};
use kernel::api::lease::{QUEUE_GROUP, Receipt, ReceiptError, Resolution, Resolve, Resolved, STAMPS_PER_MS};
use kernel::{Command, Reply};
use model::format::Format;

impl Service {
    pub(super) async fn delete(&self, url: &str, deletions: &[Deletion]) -> Outcome<Vec<Outcome<()>>> {
        let queue = self.queue_at(url, Use::Receive).await?;
        let is_fifo = queue.attributes.is_fifo();
        let checked = deletions.iter().map(|it| Ok((&it.receipt_handle, receipt_in(&queue, &it.receipt_handle)?)));
        let checked: Vec<Outcome<_>> = checked.collect();
        // `AckLate` also deletes after the visibility timeout, unless the message has been delivered again.
        let how = if is_fifo { Resolution::Ack } else { Resolution::AckLate };
        let results =
            self.resolve(vec![(how, checked.iter().flatten().map(|(_, receipt)| *receipt).collect())]).await?;
        Ok(completed(checked, results, |(handle, _), result| match result {
            Err(ReceiptError::Stale) if is_fifo => {
                Err(invalid("ReceiptHandle", handle, "The receipt handle has expired."))
            }
            Ok(()) | Err(ReceiptError::Stale | ReceiptError::Settled) => Ok(()),
            Err(ReceiptError::Unavailable) => Err(errors::unavailable()),
        }))
    }

    pub(super) async fn change_visibility(&self, url: &str, changes: &[VisibilityChange]) -> Outcome<Vec<Outcome<()>>> {
        let queue = self.queue_at(url, Use::Receive).await?;
        let checked: Vec<Outcome<_>> = changes.iter().map(|it| Ok((it, self.extension(&queue, it)?))).collect();
        let results = self.resolve(checked.iter().flatten().map(|(_, run)| run.clone()).collect()).await?;
        Ok(completed(checked, results, |(change, _), result| match result {
            Ok(()) => Ok(()),
            Err(ReceiptError::Stale) => Err(Code::MessageNotInflight.because("The message is not in flight.")),
            Err(ReceiptError::Settled) => {
                let why = "Message does not exist or is not available for visibility timeout change.";
                Err(invalid("ReceiptHandle", &change.receipt_handle, why))
            }
            Err(ReceiptError::Unavailable) => Err(errors::unavailable()),
        }))
    }

    /// A timeout of 0 is an extension too, because a release would also end the receipt's right to delete.
    fn extension(&self, queue: &Queue, change: &VisibilityChange) -> Outcome<(Resolution, Vec<Receipt>)> {
        let receipt = receipt_in(queue, &change.receipt_handle)?;
        let timeout_s = within("VisibilityTimeout", change.visibility_timeout, &VISIBILITY_S.range)?;
        let timeout_s = timeout_s.ok_or_else(|| SqsError::missing("VisibilityTimeout"))?;
        let held_s = self.call.now().wall_ms.saturating_sub(receipt.stamp / STAMPS_PER_MS) / 1000;
        if timeout_s > 0 && !VISIBILITY_S.range.contains(&(held_s + timeout_s)) {
            let why = "Total VisibilityTimeout for the message is beyond the limit of 43200 seconds.";
            return Err(invalid("VisibilityTimeout", timeout_s, why));
        }
        let lease_ms = timeout_s * 1000;
        let may_be_late = !queue.attributes.is_fifo() && self.call.catalog().format().allows(Format::V5);
        let how = if may_be_late { Resolution::ExtendLate { lease_ms } } else { Resolution::Extend { lease_ms } };
        Ok((how, vec![receipt]))
    }

    /// Acknowledges or extends leases in `kernel/src/shard/leases/resolve.rs`. Each *run* applies one action to its
    /// receipts. Returns one result for each receipt, in order; a stale receipt does not fail the others.
    pub(super) async fn resolve(&self, runs: Vec<(Resolution, Vec<Receipt>)>) -> Outcome<Resolved> {
        let resolve = Resolve { group: QUEUE_GROUP.into(), runs, is_whole: false };
        if resolve.receipts().next().is_none() {
            return Ok(Resolved::new());
        }
        match self.call.ask(self.call.home_shard(), Command::Resolve(Box::new(resolve))).await {
            Reply::Resolved(resolved) => resolved.map_err(errors::of),
            _ => Err(errors::wrong_reply()),
        }
    }
}

fn receipt_in(queue: &Queue, handle: &str) -> Outcome<Receipt> {
    receipt::read(handle).filter(|receipt| receipt.partition == queue.stats.queue.id).ok_or_else(|| {
        Code::ReceiptHandleIsInvalid.because(format!("The receipt handle {handle:?} is not valid for this queue."))
    })
}
