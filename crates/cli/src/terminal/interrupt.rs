// SPDX-License-Identifier: Apache-2.0
//! Ctrl-C and SIGTERM for long-running commands. The first signal requests a clean stop; the second exits immediately.
//!
//! Owns: the interrupt flag. Commands check the flag between steps, and several times per second while waiting.

use std::sync::atomic::{AtomicBool, Ordering};
use tokio::signal::unix::{SignalKind, signal};

/// Exit code after a second signal: 128 + SIGINT, by shell convention.
const EXIT_CODE: i32 = 130;

static HAPPENED: AtomicBool = AtomicBool::new(false);

/// Whether a signal has arrived.
pub fn happened() -> bool {
    HAPPENED.load(Ordering::Relaxed)
}

/// The flag that a signal sets, for a wait inside a library.
pub fn flag() -> &'static AtomicBool {
    &HAPPENED
}

/// Installs the signal handlers.
///
/// # Errors
/// The thread or a handler cannot be created.
pub fn listen() -> std::io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    let (mut interrupt, mut terminate) = {
        let _in_runtime = runtime.enter();
        (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?)
    };
    std::thread::Builder::new().name("interrupt".to_owned()).spawn(move || {
        runtime.block_on(async {
            loop {
                tokio::select! {
                    _ = interrupt.recv() => {}
                    _ = terminate.recv() => {}
                }
                if HAPPENED.swap(true, Ordering::Relaxed) {
                    std::process::exit(EXIT_CODE);
                }
            }
        });
    })?;
    Ok(())
}
