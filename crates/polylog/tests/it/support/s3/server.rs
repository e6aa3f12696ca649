// SPDX-License-Identifier: Apache-2.0
//! Starts real S3 servers on loopback. `cargo xtask` installs the programs, and names each in a variable.
//!
//! Invariant: a server and its files end with the test process, even after `kill -9`.

use super::wire::Message;
use object_store::aws::{AwsAuthorizer, AwsCredential};
use std::io::Write;
use std::net::{SocketAddr, TcpListener};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::sync::OnceLock;
use std::time::{Duration, Instant};

/// Garage accepts only keys of this form.
pub const ACCESS_KEY: &str = "GK0123456789abcdef01234567";
pub const SECRET_KEY: &str = "5ec2e75ec2e75ec2e75ec2e75ec2e75ec2e75ec2e75ec2e75ec2e75ec2e75ec2";

/// Runs `$START` in a temporary directory until the server ends or the test process closes standard input.
const SUPERVISOR: &str = r#"
    exec 3<&0; dir=$(mktemp -d) && cd "$dir" && mkdir data || exit
    sh -c "$START" >log 2>&1 & server=$!
    (read -r line <&3; kill -9 $server) & watcher=$!
    wait $server 2>/dev/null
    [ $? = 137 ] || { kill $watcher; cat log >&2; }
    rm -rf "$dir""#;
const MINIO: &str = r#"
    export MINIO_ROOT_USER=$KEY MINIO_ROOT_PASSWORD=$SECRET MINIO_BROWSER=off MINIO_UPDATE=off
    exec "$PROGRAM" server data --address $ADDRESS --certs-dir certs --quiet"#;
const VERSITYGW: &str = r#"exec "$PROGRAM" --access $KEY --secret $SECRET --port $ADDRESS posix "$PWD/data""#;
/// The tests' key works only after the rule that makes each put sync.
const SEAWEEDFS: &str = r#"
    export AWS_ACCESS_KEY_ID=unused AWS_SECRET_ACCESS_KEY=$SECRET
    host=127.82.$(($$ / 250 % 250)).$(($$ % 250 + 1))
    run() { echo "$1" | timeout 20 "$PROGRAM" shell -master=$host:9333 -filer=$host:8888; }
    (
        until run 'fs.configure -locationPrefix=/buckets/ -fsync -volumeGrowthCount=1 -apply' | grep 'fsync.*true'
        do kill -0 $$ && sleep 0.1 || exit; done
        run "s3.configure -user=test -access_key=$KEY -secret_key=$SECRET -actions=Admin -apply"
    ) &
    exec "$PROGRAM" server -dir=data -ip=$host -master.peers=none -master.telemetry=false -volume.max=1000 \
        -s3 -s3.ip.bind=127.0.0.1 -s3.port=${ADDRESS#*:} -s3.port.grpc=${SPARE#*:} -s3.port.iceberg=0 \
        -s3.port.lance=0 -s3.autoCreateBucket=false"#;
const GARAGE: &str = r#"
    export GARAGE_CONFIG_FILE=garage.toml
    printf '%s\n' "metadata_dir='meta'" "data_dir='data'" replication_factor=1 "rpc_bind_addr='$SPARE'" \
        "rpc_public_addr='$SPARE'" "rpc_secret='$SECRET'" "[s3_api]" "s3_region='us-east-1'" \
        "api_bind_addr='$ADDRESS'" >garage.toml
    (
        until "$PROGRAM" status; do kill -0 $$ && sleep 0.1 || exit; done
        "$PROGRAM" layout assign -z a -c 1G "$("$PROGRAM" node id -q | cut -c1-16)"
        "$PROGRAM" layout apply --version 1
        "$PROGRAM" key import $KEY $SECRET --yes && "$PROGRAM" key allow --create-bucket $KEY
    ) &
    exec "$PROGRAM" server"#;

pub struct Server {
    pub address: SocketAddr,
    /// The error code with which this server refuses an access key that it does not know.
    pub unknown_key_code: &'static str,
    supervisor: Child,
}

impl Server {
    /// The server that all tests of this process share: MinIO, unless the nightly cross-check names another.
    pub fn sound() -> Option<&'static Server> {
        static SERVER: OnceLock<Server> = OnceLock::new();
        let others = [("POLYLOG_WEED", SEAWEEDFS), ("POLYLOG_VERSITYGW", VERSITYGW)];
        let cross_check = others.into_iter().find_map(|(name, script)| Some((std::env::var(name).ok()?, script)));
        let (program, script) = cross_check.or_else(|| Some((program("POLYLOG_MINIO")?, MINIO)))?;
        Some(SERVER.get_or_init(|| Server::start(&program, script)))
    }

    /// A server that ignores the conditions of puts.
    pub fn garage() -> Option<&'static Server> {
        static SERVER: OnceLock<Server> = OnceLock::new();
        program("POLYLOG_GARAGE").map(|program| SERVER.get_or_init(|| Server::start(&program, GARAGE)))
    }

    /// Signs and sends a request. HTTP/1.0 spares the reader chunked responses.
    pub fn call(&self, method: &str, target: &str, headers: &[(&str, &str)], body: &[u8]) -> Option<Message> {
        let request = http::Request::builder().method(method).uri(format!("http://{}{target}", self.address));
        let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
        let mut request = request.body(body.to_vec().into()).unwrap();
        let keys = AwsCredential { key_id: ACCESS_KEY.into(), secret_key: SECRET_KEY.into(), token: None };
        AwsAuthorizer::new(&keys, "s3", "us-east-1").try_authorize(&mut request, None).unwrap();
        request.headers_mut().insert("host", self.address.to_string().parse().unwrap());
        let mut head = format!("{method} {target} HTTP/1.0\r\nContent-Length: {}\r\n", body.len());
        head.extend(request.headers().iter().map(|(name, value)| format!("{name}: {}\r\n", value.to_str().unwrap())));
        Message { head: head + "\r\n", body: body.to_vec() }.send_to(self.address)
    }

    fn start(program: &str, script: &str) -> Server {
        let began = Instant::now();
        let mut server = Server::spawn(program, script);
        while !server.call("PUT", "/ready", &[], b"").is_some_and(|response| matches!(response.status(), 200 | 409)) {
            let words = || server.call("PUT", "/ready", &[], b"").map(|response| String::from_utf8(response.body));
            assert!(began.elapsed() < Duration::from_secs(120), "{program} did not start: {:?}", words());
            // Another test process may take a free port first.
            if server.supervisor.try_wait().unwrap().is_some() {
                server = Server::spawn(program, script);
            }
            std::thread::sleep(Duration::from_millis(50));
        }
        server
    }

    fn spawn(program: &str, script: &str) -> Server {
        // These servers cannot report a port of their own choice. Below 32768, no listener on port 0 takes the port.
        let first = 20_000 + (std::process::id() % 1_000) as u16 * 10 + if script == GARAGE { 5 } else { 0 };
        let mut free = (first..).filter_map(|port| TcpListener::bind(("127.0.0.1", port)).ok()?.local_addr().ok());
        let address = free.next().unwrap();
        let spare = free.next().unwrap();
        let mut shell = Command::new("sh");
        shell.args(["-c", SUPERVISOR]).env("ADDRESS", address.to_string()).env("SPARE", spare.to_string());
        shell.envs([("START", script), ("PROGRAM", program), ("KEY", ACCESS_KEY), ("SECRET", SECRET_KEY)]);
        // In a separate process group, the supervisor survives Ctrl-C and cleans up.
        let supervisor = shell.process_group(0).stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap();
        let unknown_key_code = if script == VERSITYGW { "XAdminUserNotFound" } else { "InvalidAccessKeyId" };
        Server { address, unknown_key_code, supervisor }
    }
}

/// An empty variable asks for the skip. The runner treats any other skip that names a variable as a missing tool.
fn program(variable: &str) -> Option<String> {
    let reason = match std::env::var(variable) {
        Ok(program) if !program.is_empty() => return Some(program),
        Ok(_) => "this run starts no S3 server (`--full` does)".to_owned(),
        Err(_) => format!("{variable} names no S3 server"),
    };
    let test = std::thread::current().name().unwrap_or("a test").to_owned();
    // The test harness would swallow the output of `eprintln`.
    std::io::stderr()
        .write_all(
            format!(
                "skipped: {test}, because {reason}
"
            )
            .as_bytes(),
        )
        .unwrap();
    None
}
