// SPDX-License-Identifier: Apache-2.0
//! Checks the Helm chart and the Compose file: their own tools render them, and the broker validates their settings.
//!
//! Must not know: Kubernetes or a container engine. No container starts here.

use crate::report::Report;
use crate::tools::{COMPOSE, HELM};
use crate::workspace::Workspace;
use crate::{checked, process};
use serde_json::Value;
use std::path::Path;
use std::process::Command;

const CHART: &str = "deploy/helm/polylog";
const COMPOSE_FILE: &str = "deploy/compose/compose.yaml";

pub fn check(workspace: &Workspace, report: &mut Report) {
    type Check = fn(&Workspace, &Path) -> Result<(), String>;
    for (name, tool, check) in [("Helm chart", &HELM, chart as Check), ("Compose file", &COMPOSE, compose)] {
        if let Some(program) = report.needs(name, tool.program(workspace)) {
            report.check(name, check(workspace, &program));
        }
    }
}

fn chart(workspace: &Workspace, helm: &Path) -> Result<(), String> {
    let helm = |words: &str| {
        let mut command = Command::new(helm);
        process::answer(command.args(words.split(' ')).arg("--kube-version=1.34.0").arg(workspace.root.join(CHART)))
    };
    helm("lint --strict --set bucket=s3://name/prefix")?;
    helm("lint --strict")?;
    helm("lint --strict --set externalAccess.enabled=true,externalAccess.host=a,pools.hot.firstNodeId=100")?;
    for (values, words) in [
        ("storage=bucket", "Name the bucket"),
        ("storage=local", "replicated or bucket"),
        ("replicas=2", "Each voter needs a pod"),
        ("replicas=4,replicated.voters=4", "3 or 5"),
        ("logStores.urls={s3://a/log}", "Only storage=bucket"),
        ("externalAccess.enabled=true", "Name the host"),
        ("externalAccess.enabled=true,externalAccess.type=Ingress", "NodePort or LoadBalancer"),
        ("externalAccess.enabled=true,externalAccess.type=LoadBalancer,externalAccess.host=a", "a name of its own"),
        ("externalAccess.enabled=true,externalAccess.host=a,extraEnv[0].name=POLYLOG_CONFIG", "the settings file"),
        ("externalAccess.enabled=true,externalAccess.host=a,settings.config=a.toml", "the settings file"),
        ("externalAccess.enabled=true,externalAccess.host=a:9094", "takes no port"),
        ("pools.hot.firstNodeId=2", "shares a node id"),
        ("autoscaling.enabled=true,pools.hot.firstNodeId=5", "shares a node id"),
        ("pools.a-name-that-leaves-no-place-for-the-hash.firstNodeId=100", "more than 52 characters"),
        ("settings.kafka.bind=a", "is nested"),
    ] {
        if !helm(&format!("template --set {values}")).is_err_and(|why| why.contains(words)) {
            return Err(format!("the chart does not refuse {values} with the words {words:?}"));
        }
    }
    let rendered = helm("template --set openShift=true,pools.hot.firstNodeId=100")?;
    if rendered.contains("runAsUser:") || rendered.contains("fsGroup:") {
        return Err(format!("OpenShift refuses a fixed user or group:\n{rendered}"));
    }
    let rendered = helm("template --set replicas=4,pools.hot.firstNodeId=100")?;
    let counts = ["volumeClaimTemplates:", "emptyDir:", "polylog-2.", "polylog-3.", " token: "];
    if counts.map(|text| rendered.matches(text).count()) != [1, 1, 2, 0, 1] {
        return Err(format!("three pods should vote, and a pool should get no volumes:\n{rendered}"));
    }
    validate_pods(workspace, "replicated", &rendered)?;
    let rendered = helm(
        "template --set bucket=s3://name/prefix,store.endpoint=http://store,store.region=here \
         --set logStores.urls={s3://a/log,s3://b/log,s3://c/log},logStores.credentialsSecrets.RACK=rack \
         --set pools.hot.firstNodeId=100,pools.hot.autoscaling.enabled=true",
    )?;
    let counts =
        ["kind: StatefulSet\n", "kind: HorizontalPodAutoscaler", "POLYLOG_NODE_POOL", "POLYLOG_BUCKET_LOG_URL"];
    if counts.map(|text| rendered.matches(text).count()) != [2, 1, 1, 2] {
        return Err(format!(
            "a pool should get its own nodes and autoscaler, and every node the log stores:\n{rendered}"
        ));
    }
    validate_pods(workspace, "bucket", &rendered)
}

fn validate_pods(workspace: &Workspace, storage: &str, rendered: &str) -> Result<(), String> {
    let rendered = rendered.replace("$(POD_IP)", "192.0.2.1").replace("$(POD_NAME)", "pod-0");
    let lines: Vec<&str> = rendered.lines().map(str::trim).collect();
    let variables = lines.windows(2).filter_map(|pair| {
        let name = pair[0].strip_prefix("- name: ").filter(|name| name.starts_with("POLYLOG_"))?;
        // Kubernetes fills the other values in.
        Some((name, pair[1].strip_prefix("value: ").map_or("0", |value| value.trim_matches('"'))))
    });
    validate(workspace, storage, variables.collect())
}

fn compose(workspace: &Workspace, compose: &Path) -> Result<(), String> {
    let mut command = Command::new(compose);
    command.arg("--file").arg(workspace.root.join(COMPOSE_FILE)).args(["config", "--format=json"]);
    let rendered: Value = serde_json::from_str(&process::answer(&mut command)?).map_err(|why| why.to_string())?;
    ["node-1", "node-2", "node-3"].into_iter().try_for_each(|node| {
        let variables = rendered["services"][node]["environment"].as_object().into_iter().flatten();
        let variables = variables.filter_map(|(name, value)| Some((name.as_str(), value.as_str()?)));
        validate(workspace, "replicated", variables.collect())
    })
}

/// `polylog settings` refuses unknown names and invalid values.
fn validate(workspace: &Workspace, storage: &str, variables: Vec<(&str, &str)>) -> Result<(), String> {
    if !variables.contains(&("POLYLOG_STORAGE", storage)) {
        return Err(format!("these are not the settings of storage = {storage}: {variables:?}"));
    }
    process::answer(Command::new(checked::broker(workspace)?).arg("settings").env_clear().envs(variables)).map(drop)
}
