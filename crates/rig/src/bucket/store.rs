// SPDX-License-Identifier: Apache-2.0
//! A MinIO process on loopback with one bucket, and a bare client that measures MinIO's own put time.
//!
//! Must not know: the objects that the broker stores.

use super::trial::eventually;
use super::{Outcome, TIMEOUT};
use crate::{http, process};
use std::fs::{self, OpenOptions};
use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

pub const BUCKET: &str = "bench";
/// Both the access key and its secret.
const CREDENTIAL: &str = "polylog-bench";

pub fn find_minio() -> Option<PathBuf> {
    std::env::var_os("POLYLOG_MINIO").map(PathBuf::from).or_else(|| process::find_program("minio"))
}

/// Dropping the store kills the process.
pub struct Store {
    command: Command,
    child: Child,
    address: SocketAddr,
}

impl Store {
    pub fn start(program: &Path, folder: &Path) -> Outcome<Store> {
        // MinIO takes every directory at the top of its drive for a bucket.
        fs::create_dir_all(folder.join(BUCKET))?;
        // No other socket uses this loopback address, so the port stays free during an outage.
        let [_, _, high, low] = std::process::id().to_be_bytes();
        let address = TcpListener::bind(SocketAddr::from(([127, 83, high, low], 0)))?.local_addr()?;
        let log = OpenOptions::new().create(true).append(true).open(folder.with_extension("log"))?;
        let mut command = Command::new(program);
        command.arg("server").arg(folder).args(["--quiet", "--address", &address.to_string()]);
        command.arg("--certs-dir").arg(folder.with_extension("certs"));
        command.envs([("MINIO_ROOT_USER", CREDENTIAL), ("MINIO_ROOT_PASSWORD", CREDENTIAL)]);
        command.envs([("MINIO_BROWSER", "off"), ("MINIO_UPDATE", "off"), ("MINIO_PROMETHEUS_AUTH_TYPE", "public")]);
        let child = command.stdout(log.try_clone()?).stderr(log).spawn()?;
        let store = Store { command, child, address };
        store.wait_ready()?;
        Ok(store)
    }

    pub fn address(&self) -> SocketAddr {
        self.address
    }

    pub fn kill(&mut self) -> Outcome {
        self.child.kill()?;
        Ok(self.child.wait().map(drop)?)
    }

    /// Starts a killed store again, with the same address and objects.
    pub fn restart(&mut self) -> Outcome {
        self.child = self.command.spawn()?;
        self.wait_ready()
    }

    fn wait_ready(&self) -> Outcome {
        eventually(|| Ok(http::page(self.address, "/minio/health/cluster").map(drop)?))
    }

    /// The variables that point a broker at this store, whichever store or proxy the caller's environment names.
    pub fn environment(&self) -> Vec<(String, String)> {
        let endpoint = format!("http://{}", self.address);
        [
            ("AWS_ENDPOINT_URL", &*endpoint),
            ("AWS_ACCESS_KEY_ID", CREDENTIAL),
            ("AWS_SECRET_ACCESS_KEY", CREDENTIAL),
            ("AWS_ENDPOINT_URL_S3", ""),
            ("AWS_SESSION_TOKEN", ""),
            ("NO_PROXY", "127.0.0.0/8"),
        ]
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .into()
    }

    pub fn cpu_seconds(&self) -> Outcome<f64> {
        Ok(process::cpu_seconds(self.child.id())?)
    }

    /// MinIO's own count of the requests to one S3 operation, such as `PutObject`.
    pub fn requests(&self, operation: &str) -> Outcome<f64> {
        let page = http::page(self.address, "/minio/metrics/v3/api/requests")?;
        Ok(http::metric_sum(&page, &format!("minio_api_requests_total{{name=\"{operation}\"")).unwrap_or(0.0))
    }

    /// Allows unsigned puts below `bare/`, and connects. Unsigned puts make the baseline a little too fast.
    pub fn bare_client(&self) -> Outcome<BareClient> {
        let policy = serde_json::json!({"Version": "2012-10-17", "Statement": [{
            "Effect": "Allow", "Principal": "*", "Action": "s3:PutObject",
            "Resource": format!("arn:aws:s3:::{BUCKET}/bare/*"),
        }]});
        let mut curl = Command::new("curl");
        curl.args(["-fsS", "--noproxy", "*", "-X", "PUT", "--aws-sigv4", "aws:amz:us-east-1:s3"]);
        curl.args(["-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD", "--user", &format!("{CREDENTIAL}:{CREDENTIAL}")]);
        curl.args(["--json", &policy.to_string(), &format!("http://{}/{BUCKET}?policy=", self.address)]);
        if !curl.status()?.success() {
            return Err("curl could not set the bucket's policy".into());
        }
        let stream = TcpStream::connect(self.address)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        Ok(BareClient { stream: BufReader::new(stream), count: 0 })
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        if let Err(error) = self.kill() {
            eprintln!("cannot stop MinIO: {error}");
        }
    }
}

/// One HTTP connection without any library between the rig and the store.
pub struct BareClient {
    stream: BufReader<TcpStream>,
    count: u64,
}

impl BareClient {
    /// Creates one object with put-if-absent.
    pub fn put(&mut self, bytes: usize) -> Outcome {
        self.count += 1;
        let (number, body) = (self.count, "x".repeat(bytes));
        let headers = format!("Host: localhost\r\nIf-None-Match: *\r\nContent-Length: {bytes}");
        let request = format!("PUT /{BUCKET}/bare/{number} HTTP/1.1\r\n{headers}\r\n\r\n{body}");
        self.stream.get_mut().write_all(request.as_bytes())?;
        let mut head = String::new();
        while self.stream.read_line(&mut head)? > "\r\n".len() {}
        if head.starts_with("HTTP/1.1 200") { Ok(()) } else { Err(format!("a bare put failed: {head}").into()) }
    }
}
