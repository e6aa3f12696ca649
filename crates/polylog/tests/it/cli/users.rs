// SPDX-License-Identifier: Apache-2.0
//! `polylog user`, `namespace` and `permission`.

use super::{Cli, finish};
use crate::support::amqp_client::{AmqpClient, Received};
use head_amqp::wire::Method;
use serde_json::json;

#[test]
fn users_are_created_authorized_and_disconnected() {
    let cli = Cli::new();
    let log_in = |user: &str, password: &str| match AmqpClient::log_in(cli.node.amqp(), user, password).1 {
        Received::Method(Method::ConnectionTune(_)) => true,
        Received::Method(Method::ConnectionClose(_)) => false,
        other => panic!("{other:?}"),
    };
    let made = cli.run_with("user create ann --tag monitoring", "first\n");
    assert_eq!((made.code, made.err.lines().next()), (0, Some("created: ann")), "{}", made.err);
    assert_eq!(cli.run_with("user create ann", "other\n").code, 1);
    assert_eq!(cli.run("user password ann").code, 2, "no password was given");
    assert!(log_in("ann", "first") && !log_in("ann", "other"));
    cli.run_with("user password ann", "second\n").ok();
    cli.run("user tag ann management").ok();
    assert!(log_in("ann", "second") && !log_in("ann", "first"));
    assert_eq!(
        cli.run("user list").ok(),
        "NAME   TAGS           KEYS  ROLES\nann    management\nguest  administrator\n"
    );

    cli.run("vhost create shop").ok();
    cli.run("permission set ann --vhost shop --configure ^ann- --write .* --read ^ann-").ok();
    let listed = "NAMESPACE  USER   CONFIGURE  WRITE  READ\n\
                  /          guest  .*         .*     .*\n\
                  shop       ann    ^ann-      .*     ^ann-\n\
                  shop       guest  .*         .*     .*\n";
    assert_eq!(cli.run("permission list").ok(), listed);
    let wrong = cli.run("permission set ann --vhost shop --write (");
    assert!(wrong.code == 1 && wrong.err.starts_with("polylog: ann in shop: "), "{}", wrong.err);
    assert_eq!(cli.run("permission set nobody").code, 3);

    let mut client = AmqpClient::connect(cli.node.amqp());
    client.declare("orders");
    client.publish("orders", b"one");
    let queues = "NAMESPACE  NAME    READY  UNACKED  CONSUMERS  ARGUMENTS\n\
                  /          orders      1        0          0  x-queue-type=classic\n";
    assert_eq!(cli.run("queue list").ok(), queues);
    assert_eq!(cli.run("queue list --vhost shop --json").json(), json!({"queues": []}));
    assert!(cli.run("exchange list --vhost /").ok().contains("amq.topic"));
    assert!(cli.run("binding list").ok().contains("orders"));

    // An idle client is disconnected as soon as its permissions are revoked.
    cli.run("permission set ann").ok();
    let mut idle = AmqpClient::open(cli.node.amqp(), "ann", "second").0;
    cli.run("permission clear ann").ok();
    let Received::Method(Method::ConnectionClose(close)) = idle.hear() else { panic!("no close") };
    assert_eq!(close.reply_code, 320);

    cli.run("permission clear ann --vhost shop").ok();
    assert_eq!(cli.run("vhost delete shop").code, 2, "there is no terminal to confirm on");
    cli.run("vhost delete shop --yes").ok();
    assert_eq!(cli.run("vhost delete shop --yes").code, 3);
    assert_eq!(cli.run("vhost list --json").json()["vhosts"].as_array().unwrap().len(), 1);
    cli.run("user delete ann --yes").ok();
    assert!(!log_in("ann", "second"));
    let mut unauthenticated = cli.command("user list");
    unauthenticated.env("POLYLOG_LOGIN", "guest:wrong");
    let refused = finish(unauthenticated, "");
    assert!(refused.code == 1 && refused.err.contains("POLYLOG_LOGIN"), "{}", refused.err);
}

#[test]
fn a_rule_on_the_namespace_itself_takes_the_new_spelling_and_the_former_one() {
    let cli = Cli::new();
    cli.run("namespace create shop").ok();
    cli.run_with("user create ann", "secret\n").ok();
    let spellings = ["--cluster --namespace shop", "--namespace --vhost shop"];
    for (adding, removing) in spellings.into_iter().zip(spellings.into_iter().rev()) {
        cli.run(&format!("rule add ann --allow alter {adding}")).ok();
        cli.run(&format!("rule check ann alter {removing}")).ok();
        assert_eq!(cli.run("rule check ann alter --cluster").code, 1, "the default namespace has no rule");
        cli.run(&format!("rule remove ann --allow alter {removing}")).ok();
        assert_eq!(cli.run(&format!("rule check ann alter {adding}")).code, 1);
    }
    cli.run("rule add ann --allow alter --cluster --namespace").fails(2, "needs a name");
    cli.run("rule add ann --allow alter --namespace shop").fails(2, "exactly one");
    cli.run("rule add ann --allow alter --topic t --namespace").fails(2, "exactly one");
    cli.run("rule add ann --allow alter --topic t --namespace shop --vhost /").fails(2, "both");
}
