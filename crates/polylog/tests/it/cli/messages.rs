// SPDX-License-Identifier: Apache-2.0
//! `polylog message`.

use super::Cli;

#[test]
fn a_message_is_found_shown_and_followed_and_stays_text() {
    let cli = Cli::new();
    cli.run_with("produce t --create --key-separator : --compression zstd", "a:{\"n\":1}\nb:\x1b[2J\n").ok();
    let found = cli.run("message find --topic t key:b --since 1h").ok();
    assert!(found.starts_with("0:1\t") && found.ends_with("\tb\t\\u{1b}[2J\n"), "{found}");
    assert_eq!(cli.run("message find --topic t $.n:1 --json").json_lines()[0]["key"]["data"], "a");
    assert_eq!(cli.run("message find --topic t -n 1").ok().lines().count(), 1);
    cli.run("message find --topic t key:c").fails(3, "no match among 2 messages");
    assert!(cli.run("message show --topic t 0").ok().contains("{\n  \"n\": 1\n}"));
    assert!(cli.run("message show --topic t 0").ok().contains("published"));
    assert!(!cli.run("message show --topic t 1").ok().contains('\x1b'));
    assert_eq!(cli.run("message show --topic t 1 --raw").ok(), "\x1b[2J");
    cli.run("message show --topic t 2").fails(3, "no message at offset 2");
    assert_eq!(cli.run("message tail --topic t --last 1 -n 1").ok(), found);
    cli.run("message tail --topic t --queue q").fails(2, "cannot be used with");
}
