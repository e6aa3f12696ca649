// SPDX-License-Identifier: Apache-2.0
//! Enables the bug named by `POLYLOG_PLANTED`, in test builds only.

/// Plants the named bug. Other builds reject the variable, so a normal run cannot pass for a planted run.
///
/// # Errors
/// The name is unknown, or this build has no planted bugs.
pub fn switch_on() -> Result<(), String> {
    let Some(name) = std::env::var_os("POLYLOG_PLANTED") else { return Ok(()) };
    let name = name.to_string_lossy();
    plant(&name)
}

#[cfg(feature = "planted")]
fn plant(name: &str) -> Result<(), String> {
    use model::planted::Bug;
    let Some(bug) = Bug::named(name) else {
        let names: Vec<String> = Bug::ALL.into_iter().map(Bug::name).collect();
        return Err(format!("environment: POLYLOG_PLANTED: unknown bug {name:?}; available: {}", names.join(", ")));
    };
    eprintln!("polylog: planted bug {name} is active; this node is expected to fail");
    model::planted::plant(Some(bug));
    Ok(())
}

#[cfg(not(feature = "planted"))]
fn plant(name: &str) -> Result<(), String> {
    Err(format!("environment: POLYLOG_PLANTED={name}: this build has no planted bugs"))
}
