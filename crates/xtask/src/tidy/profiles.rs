// SPDX-License-Identifier: Apache-2.0
//! Keeps the installed broker fully optimised.
//!
//! The profile `release` lowers the optimisation of some crates, to shorten the first build. The profile `dist`
//! inherits each such line. Unless `dist` undoes the line, users install slow code, and no test fails.

use super::Findings;

/// The best value of each setting that `release` may lower for one package.
const BEST: [(&str, &str); 2] = [("opt-level", "3"), ("codegen-units", "1")];

/// Reports each package that the workspace's `manifest` builds worse in `release`, and does not restore in `dist`.
pub fn check(manifest: &str) -> Findings {
    let table = |profile: &str| {
        let header = format!("[profile.{profile}.package]");
        let lines = manifest.lines().skip_while(move |line| *line != header).skip(1);
        lines.take_while(|line| !line.starts_with('[')).filter(|line| !line.is_empty() && !line.starts_with('#'))
    };
    let other_forms = manifest.lines().filter(|line| line.starts_with("[profile.release.package."));
    let mut findings = Findings::new();
    for line in table("release").chain(other_forms) {
        let key = line.split(" = ").next().unwrap_or_default();
        let Some((_, best)) = BEST.iter().find(|(setting, _)| key.ends_with(setting)) else {
            findings.push(format!("Cargo.toml: write `{line}` as `PACKAGE.opt-level = LEVEL`"));
            continue;
        };
        let restored = format!("{key} = {best}");
        if line != restored && !table("dist").any(|line| line == restored) {
            findings.push(format!("Cargo.toml: [profile.dist.package] needs `{restored}`"));
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_saving_that_dist_would_inherit_is_found() {
        let count = |release: &str, dist: &str| {
            check(&format!("[profile.release.package]\n# why\n{release}\n\n[profile.dist.package]\n{dist}\n")).len()
        };
        assert_eq!(count("ring.opt-level = 3\ncli.opt-level = 0", "cli.opt-level = 3"), 0);
        assert_eq!(count("cli.opt-level = 0", "ops.opt-level = 3"), 1);
        assert_eq!(count("cli.codegen-units = 4", "cli.opt-level = 3"), 1);
        assert_eq!(count("cli = { opt-level = 0 }", ""), 1);
        assert_eq!(count("[profile.release.package.cli]\nopt-level = 0", ""), 1);
    }
}
