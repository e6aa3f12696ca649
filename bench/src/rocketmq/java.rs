// SPDX-License-Identifier: Apache-2.0
//! Runs the Java programs: Apache RocketMQ, and the drivers of its clients in `bench/clients/`.
//!
//! Owns: the download of the jars that the conformance suite names, and Apache's settings.
//! Must not know: the workloads.

use super::APACHE;
use super::measure::{Peer, until};
use crate::outcome::ClientOutcome;
use rig::process;
use rig::rocketmq::link::{Result, ensure, wrong};
use serde_json::json;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

const START_TIMEOUT: Duration = Duration::from_secs(120);
/// By default, Apache refuses a send that has waited for 200 ms, which a cold JVM causes.
const BROKER: &str = "brokerName=broker-a\nbrokerIP1=127.0.0.1\nbrokerIP2=127.0.0.1\ndiskMaxUsedSpaceRatio=95\n\
                      waitTimeMillsInSendQueue=10000\n";

pub struct Java {
    pub root: PathBuf,
    /// Has one folder of jars for each Maven project.
    pub jars: PathBuf,
    /// Takes the data and the logs.
    pub home: PathBuf,
}

/// Dropping the value kills the process.
pub struct Jvm {
    child: Child,
    log: PathBuf,
}

impl Java {
    /// Starts a name server, and a proxy with its broker in one process.
    pub fn apache(&self) -> Result<(Peer, [Jvm; 2])> {
        let [names, remoting, replicas, grpc, proxy] = free_addresses()?;
        let listener = |at: SocketAddr| format!("bindAddress=127.0.0.1\nlistenPort={}\n", at.port());
        let broker = format!("{BROKER}{}haListenPort={}\nnamesrvAddr={names}\n", listener(remoting), replicas.port());
        let proxy = json!({
            "rocketMQClusterName": "DefaultCluster", "namesrvAddr": names, "grpcServerPort": grpc.port(),
            "remotingListenPort": proxy.port(), "localServeAddr": "127.0.0.1", "remotingAccessAddr": "127.0.0.1",
        });
        fs::write(self.home.join("names.conf"), listener(names))?;
        fs::write(self.home.join("broker.conf"), broker)?;
        fs::write(self.home.join("proxy.json"), proxy.to_string())?;
        let name_server = self.server("-Xmx512m", "namesrv.NamesrvStartup", "-c names.conf", names)?;
        let arguments = format!("-n {names} -pm local -bc broker.conf -pc proxy.json");
        let broker = self.server("-Xms4g -Xmx4g", "proxy.ProxyStartup", &arguments, grpc)?;
        Ok((Peer { name: APACHE, names, remoting, grpc, pid: broker.pid() }, [broker, name_server]))
    }

    /// Starts a driver from its source, with the jars of the Maven project `project`.
    pub fn driver(&self, project: &str, source: &str) -> Result<Jvm> {
        let log = self.home.join(source).with_extension("log");
        let mut command = self.command(project)?;
        command.args(["-Xms1g", "-Xmx1g", "-XX:+UseSerialGC"]).arg(self.root.join("bench/clients").join(source));
        let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(File::create(&log)?).spawn()?;
        Ok(Jvm { child, log })
    }

    fn server(&self, heap: &str, main: &str, arguments: &str, address: SocketAddr) -> Result<Jvm> {
        let log = self.home.join(main).with_extension("log");
        let file = File::create(&log)?;
        let mut command = self.command("apache")?;
        command.args(heap.split(' ')).arg(format!("org.apache.rocketmq.{main}")).args(arguments.split(' '));
        let mut jvm = Jvm { child: command.stdin(Stdio::null()).stdout(file.try_clone()?).stderr(file).spawn()?, log };
        let status = until(START_TIMEOUT, || match jvm.child.try_wait()? {
            None => Ok(TcpStream::connect(address).map(|_| None)?),
            ended => Ok(ended),
        })?;
        ensure(status.is_none(), process::tail_of(&jvm.log)).map(|()| jvm)
    }

    fn command(&self, project: &str) -> Result<Command> {
        let mut command = Command::new(program("java")?);
        command.current_dir(&self.home).arg("-cp").arg(self.installed(project)?.join("*"));
        command.args(["user.home", "rocketmq.home.dir"].map(|name| format!("-D{name}={}", self.home.display())));
        let opened = ["java.nio", "sun.nio.ch", "jdk.internal.ref"];
        command.args(opened.map(|package| format!("--add-opens=java.base/{package}=ALL-UNNAMED")));
        Ok(command)
    }

    fn installed(&self, project: &str) -> Result<PathBuf> {
        let folder = std::path::absolute(self.jars.join(project))?;
        if !folder.exists() {
            let partial = folder.with_extension("partial");
            let mut maven = Command::new(program("mvn")?);
            maven.args(["--batch-mode", "--quiet", "dependency:copy-dependencies", "-DincludeScope=runtime"]);
            maven.args(["outputDirectory", "conformance.build"].map(|name| format!("-D{name}={}", partial.display())));
            let status = maven.current_dir(self.root.join("conformance/rocketmq/java").join(project)).status()?;
            ensure(status.success(), "Maven could not download the jars")?;
            fs::rename(partial, &folder)?;
        }
        Ok(folder)
    }
}

impl Jvm {
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Sends a line to a driver, which answers with a line of JSON or exits.
    pub fn ask(&mut self, request: &str) -> Result<ClientOutcome> {
        writeln!(self.child.stdin.as_mut().expect("a driver has pipes"), "{request}")?;
        for line in BufReader::new(self.child.stdout.as_mut().expect("a driver has pipes")).lines() {
            // The client libraries print their own lines too.
            if let Ok(outcome) = serde_json::from_str(&line?) {
                return Ok(outcome);
            }
        }
        Err(wrong(process::tail_of(&self.log)))
    }
}

impl Drop for Jvm {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn program(name: &str) -> Result<PathBuf> {
    process::find_program(name).ok_or_else(|| wrong(format!("`{name}` is not installed")))
}

/// Apache cannot report an ephemeral port, so Apache gets ports that were just free.
fn free_addresses<const N: usize>() -> io::Result<[SocketAddr; N]> {
    let mut addresses = [SocketAddr::from(([127, 0, 0, 1], 0)); N];
    let mut held = Vec::new();
    for address in &mut addresses {
        let listener = TcpListener::bind(*address)?;
        *address = listener.local_addr()?;
        held.push(listener);
    }
    Ok(addresses)
}
