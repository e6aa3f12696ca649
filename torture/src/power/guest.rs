// SPDX-License-Identifier: Apache-2.0
//! A virtual machine that can lose power: QEMU without KVM, running the broker on a [`Drive`].
//!
//! Owns: one boot from start to cut, and the control protocol on the second serial line.
//! Must not know: the broker's load.
//!
//! QEMU's restricted user network isolates the guest and forwards two loopback ports. `setpriv --pdeathsig` kills QEMU
//! when the spawning thread exits, so no process is left behind.

use super::drive::{Aim, Cut, Drive, Pace, Trigger};
use checker::rng::Rng;
use rig::broker::Endpoints;
use rig::process;
use std::io::{self, BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// Maximum unread lines from the guest before its serial line blocks.
const LINES_MAX: usize = 64;

/// Boot parameters.
pub struct GuestPlan {
    pub kernel: PathBuf,
    pub initial: PathBuf,
    pub disk: PathBuf,
    /// Kernel and broker output of the latest boot.
    pub log: PathBuf,
    pub socket: PathBuf,
    /// Environment of the broker.
    pub settings: Vec<(String, String)>,
}

/// A running guest. Dropping it kills the guest and keeps the flushed data.
pub struct Guest {
    qemu: Child,
    drive: Option<JoinHandle<(Drive, io::Result<()>)>>,
    lines: Receiver<String>,
    orders: Option<std::process::ChildStdin>,
    log: PathBuf,
    socket: PathBuf,
    trigger: Trigger,
    /// The broker's forwarded addresses.
    pub endpoints: Endpoints,
    /// When QEMU was started, or the broker last restarted.
    pub started: Instant,
}

impl Guest {
    /// Boots the guest and waits until its broker is ready. `pace` sets the flush duration.
    ///
    /// # Errors
    /// The message includes the end of the guest's log.
    pub fn boot(plan: &GuestPlan, pace: Option<Pace>, time_limit: Duration) -> Result<Guest, String> {
        let mut drive = Drive::open(&plan.disk).map_err(|error| format!("{}: {error}", plan.disk.display()))?;
        drive.pace = pace;
        let trigger = drive.trigger.clone();
        let _ = std::fs::remove_file(&plan.socket);
        let listener =
            UnixListener::bind(&plan.socket).map_err(|error| format!("{}: {error}", plan.socket.display()))?;
        let drive = std::thread::spawn(move || drive.serve(&listener));
        let [kafka, amqp] = free_addresses().map_err(|error| error.to_string())?;
        let started = Instant::now();
        let spawned = command(plan, [kafka, amqp]).spawn();
        let mut qemu = match spawned {
            Ok(qemu) => qemu,
            Err(error) => {
                // Connect once to unblock the drive's `accept`.
                drop(UnixStream::connect(&plan.socket));
                let _ = drive.join();
                return Err(format!("qemu: {error}"));
            }
        };
        let (sender, lines) = sync_channel(LINES_MAX);
        let orders = qemu.stdin.take();
        let output = qemu.stdout.take();
        std::thread::spawn(move || {
            for line in output.into_iter().flat_map(|output| BufReader::new(output).lines().map_while(Result::ok)) {
                if sender.send(line.trim().to_owned()).is_err() {
                    break;
                }
            }
        });
        let log = plan.log.clone();
        let socket = plan.socket.clone();
        let endpoints = Endpoints { kafka, amqp: Some(amqp), http: None };
        let mut guest = Guest { qemu, drive: Some(drive), lines, orders, log, socket, trigger, endpoints, started };
        guest.wait_ready(time_limit)?;
        Ok(guest)
    }

    /// Waits for the broker's ready line.
    fn wait_ready(&mut self, time_limit: Duration) -> Result<(), String> {
        self.wait_line(time_limit, "the broker in the guest did not become ready", |line| line.starts_with('{'))
    }

    fn wait_line(&mut self, time_limit: Duration, what: &str, wanted: impl Fn(&str) -> bool) -> Result<(), String> {
        let until = Instant::now() + time_limit;
        let failed = |why: String| Err(format!("{what}: {why}\n{}", process::tail_of(&self.log)));
        loop {
            match self.lines.recv_timeout(until.saturating_duration_since(Instant::now())) {
                Ok(line) if wanted(&line) => return Ok(()),
                Ok(line) if line.starts_with("failed") || line.starts_with("ended") => return failed(line),
                Ok(_) => {}
                Err(RecvTimeoutError::Timeout) => return failed(format!("timed out after {} s", time_limit.as_secs())),
                Err(RecvTimeoutError::Disconnected) => return failed("the guest is gone".to_owned()),
            }
        }
    }

    /// Kills the broker with SIGKILL. The guest's kernel and page cache survive.
    ///
    /// # Errors
    /// The guest does not report the broker's exit.
    pub fn kill_broker(&mut self, time_limit: Duration) -> Result<(), String> {
        self.order("kill")?;
        self.wait_line(time_limit, "the broker in the guest was not killed", |line| line == "ended 137")
    }

    /// Restarts the broker.
    ///
    /// # Errors
    /// It does not become ready.
    pub fn serve_again(&mut self, time_limit: Duration) -> Result<(), String> {
        self.started = Instant::now();
        self.order("serve")?;
        self.wait_ready(time_limit)
    }

    fn order(&mut self, word: &str) -> Result<(), String> {
        let written = self.orders.as_mut().map_or(Ok(()), |orders| writeln!(orders, "{word}"));
        written.map_err(|error| format!("cannot send a command to the guest: {error}"))
    }

    /// True if neither QEMU nor the broker has exited.
    pub fn lives(&mut self) -> bool {
        matches!(self.qemu.try_wait(), Ok(None)) && self.lines.try_recv().is_err()
    }

    /// Waits for the target flush. The drive then stops replying, and [`Guest::cut`] must follow. Returns false on
    /// timeout.
    pub fn fall_silent(&self, aim: Aim, time_limit: Duration) -> bool {
        self.trigger.fire(aim, time_limit)
    }

    /// Cuts the power. Returns the effect and the number of flushes in this boot.
    ///
    /// # Errors
    /// The drive's server failed, which is a fault of the rig.
    pub fn cut(mut self, rng: &mut Rng) -> Result<(Cut, u64), String> {
        let mut drive = self.off()?;
        let cut = drive.cut(rng).map_err(|error| format!("the disk: {error}"))?;
        Ok((cut, drive.flushes))
    }

    fn off(&mut self) -> Result<Drive, String> {
        // Kill QEMU first, so that the guest sees no reply after the cut.
        self.qemu.kill().map_err(|error| error.to_string())?;
        self.qemu.wait().map_err(|error| error.to_string())?;
        // A QEMU that ended before it connected leaves the server waiting.
        drop(UnixStream::connect(&self.socket));
        let drive = self.drive.take().ok_or("the disk is gone")?;
        let (drive, served) = drive.join().map_err(|_| "the disk's server panicked".to_owned())?;
        let _ = std::fs::remove_file(&self.socket);
        served.map_err(|error| format!("the disk's server: {error}"))?;
        Ok(drive)
    }
}

impl Drop for Guest {
    fn drop(&mut self) {
        if self.drive.is_some() {
            let _ = self.off();
        }
    }
}

/// Ports that were free a moment ago.
fn free_addresses() -> io::Result<[SocketAddr; 2]> {
    let listeners = [TcpListener::bind("127.0.0.1:0")?, TcpListener::bind("127.0.0.1:0")?];
    Ok([listeners[0].local_addr()?, listeners[1].local_addr()?])
}

fn command(plan: &GuestPlan, [kafka, amqp]: [SocketAddr; 2]) -> Command {
    let settings: String = plan.settings.iter().map(|(name, value)| format!(" {name}={value}")).collect();
    let mut command = Command::new("setpriv");
    command.args(["--pdeathsig", "KILL", "qemu-system-x86_64", "-nodefaults", "-no-user-config", "-no-reboot"]);
    command.args(["-machine", "pc", "-accel", "tcg", "-cpu", "max", "-smp", "1", "-m", "768", "-display", "none"]);
    command.arg("-kernel").arg(&plan.kernel).arg("-initrd").arg(&plan.initial);
    // A kernel panic exits QEMU, so the rig notices it. The kernel's timer check is off because it fails on a busy
    // host.
    let words = "console=ttyS0 quiet panic=-1 no_timer_check random.trust_cpu=on";
    command.args(["-append", &format!("{words}{settings}")]);
    command.args(["-serial", &format!("file:{}", shown(&plan.log))]);
    command.args(["-chardev", "stdio,id=orders,signal=off", "-serial", "chardev:orders"]);
    // QEMU does not cache and passes flushes through. The guest sees a disk with a write cache.
    let disk = format!(
        "driver=nbd,node-name=disk,server.type=unix,server.path={},cache.direct=on,cache.no-flush=off",
        shown(&plan.socket)
    );
    command.args(["-blockdev", &disk, "-device", "virtio-blk-pci,drive=disk,write-cache=on"]);
    let forwarded = |from: SocketAddr, to: u16| format!(",hostfwd=tcp:127.0.0.1:{}-10.0.2.15:{to}", from.port());
    let net = format!("user,id=net,restrict=on{}{}", forwarded(kafka, 9092), forwarded(amqp, 5672));
    command.args(["-netdev", &net, "-device", "virtio-net-pci,netdev=net,romfile="]);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::inherit());
    command
}

/// Escapes a path for a QEMU option by doubling commas.
fn shown(path: &Path) -> String {
    path.display().to_string().replace(',', ",,")
}
