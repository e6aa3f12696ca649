// SPDX-License-Identifier: Apache-2.0
//! Reads lines from a file or standard input on a separate thread, so the producer can send while the input blocks.
//!
//! Owns: line splitting.
//! Bounds: a line longer than `LINE_BYTES_MAX` ends the input with an error. The thread reads a few chunks ahead, then
//! waits.

use bytes::{Bytes, BytesMut};
use model::limits::BATCH_BYTES_MAX;
use std::io::Read;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

/// No record can be larger.
const LINE_BYTES_MAX: usize = BATCH_BYTES_MAX;
const CHUNK_BYTES: usize = 256 * 1024;
/// Chunks of read-ahead.
const CHUNKS_MAX: usize = 4;

/// A chunk of complete lines, or the error that ended the input.
pub type Chunk = Result<Bytes, String>;

/// Starts the reader thread. The channel closes at the end of the input.
///
/// # Errors
/// The thread cannot be spawned.
pub fn read(input: Box<dyn Read + Send>) -> std::io::Result<Receiver<Chunk>> {
    let (sender, receiver) = sync_channel(CHUNKS_MAX);
    std::thread::Builder::new().name("input".to_owned()).spawn(move || chunks(input, &sender))?;
    Ok(receiver)
}

fn chunks(mut input: Box<dyn Read + Send>, sender: &SyncSender<Chunk>) {
    let mut buffer = BytesMut::new();
    loop {
        let start = buffer.len();
        buffer.resize(start + CHUNK_BYTES, 0);
        let read = input.read(&mut buffer[start..]);
        buffer.truncate(start + *read.as_ref().unwrap_or(&0));
        let chunk = match read {
            Err(why) if why.kind() == std::io::ErrorKind::Interrupted => continue,
            Err(why) => Err(format!("cannot read the input: {why}")),
            // The last line may lack a newline.
            Ok(0) if buffer.is_empty() => return,
            Ok(0) => Ok(buffer.split().freeze()),
            Ok(_) => match buffer[start..].iter().rposition(|byte| *byte == b'\n') {
                Some(end) => Ok(buffer.split_to(start + end + 1).freeze()),
                None if buffer.len() > LINE_BYTES_MAX => Err(format!("the line is longer than {LINE_BYTES_MAX} bytes")),
                None => continue,
            },
        };
        let last = chunk.is_err();
        // The receiver may have stopped early.
        if sender.send(chunk).is_err() || last {
            return;
        }
    }
}

/// Splits a chunk into lines and strips the newlines.
pub fn lines(chunk: &Bytes) -> impl Iterator<Item = Bytes> {
    let mut rest = chunk.clone();
    std::iter::from_fn(move || {
        if rest.is_empty() {
            return None;
        }
        match rest.iter().position(|byte| *byte == b'\n') {
            Some(end) => {
                let line = rest.split_to(end + 1);
                Some(line.slice(..end))
            }
            None => Some(rest.split_off(0)),
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all(input: &'static [u8]) -> Vec<String> {
        let chunks = read(Box::new(input)).unwrap();
        let lines = chunks.iter().flat_map(|chunk| lines(&chunk.unwrap()).collect::<Vec<_>>());
        lines.map(|line| String::from_utf8(line.to_vec()).unwrap()).collect()
    }

    #[test]
    fn lines_end_at_line_breaks_and_the_last_may_have_none() {
        assert_eq!(all(b"a\n\nb\r\nc"), ["a", "", "b\r", "c"]);
        assert_eq!(all(b"a\n"), ["a"]);
        assert!(all(b"").is_empty());
    }

    #[test]
    fn an_oversized_line_is_reported() {
        let chunks = read(Box::new(std::io::repeat(b'x'))).unwrap();
        assert!(chunks.recv().unwrap().unwrap_err().contains("longer than"));
        assert!(chunks.recv().is_err());
    }
}
