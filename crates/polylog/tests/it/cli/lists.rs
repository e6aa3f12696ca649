// SPDX-License-Identifier: Apache-2.0
//! The flags that every `list` shares.

use super::Cli;
use clap::Subcommand;

#[test]
fn every_list_filters_by_its_headings_and_refuses_any_other_column() {
    let cli = Cli::new();
    let tree = ::cli::Command::augment_subcommands(clap::Command::new("polylog"));
    let mut waiting = vec![(String::new(), &tree)];
    let mut count = 0;
    while let Some((line, command)) = waiting.pop() {
        waiting.extend(command.get_subcommands().map(|inner| (format!("{line}{} ", inner.get_name()), inner)));
        if command.get_name() == "list" {
            let table = cli.run(line.trim()).ok();
            let headings = table.lines().next().unwrap().split("  ").map(str::trim).filter(|it| !it.is_empty());
            let conditions = Vec::from_iter(headings.map(|it| format!("--where {}!=", it.replace(' ', "_"))));
            cli.run(&format!("{line}{}", conditions.join(" "))).ok();
            cli.run(&format!("{line}--json --sort colour")).fails(2, r#"unknown column "colour""#);
            count += 1;
        }
    }
    assert!(count >= 35, "{count}");
}

#[test]
fn a_size_sorts_and_filters_as_a_number_in_every_format() {
    let cli = Cli::new();
    for (topic, bytes) in [("a", 900), ("b", 10_000), ("c", 2_000)] {
        cli.run_with(&format!("produce {topic} --create"), &"x".repeat(bytes)).ok();
    }
    let list = |format| cli.run(&format!("topic list --sort size --where size>1KiB{format}"));
    let initials = |format| list(format).ok().lines().skip(1).map(|line| &line[..1]).collect::<String>();
    assert_eq!(["", " --csv --descending"].map(initials), ["cb", "bc"]);
    assert_eq!(list(" --json").json()["topics"][0]["name"], "c");
}
