// SPDX-License-Identifier: Apache-2.0
//! `polylog login` gets a token through the broker's single sign-on, and stores the token in a context.
//!
//! The browser hands a code to a port on loopback, or the person pastes that code. The code becomes a token only
//! together with a verifier that never leaves this process before. Source: RFC 8252, section 7.3.
//!
//! JSON: `{context, user, roles}`.

use super::context::checked_authorities;
use crate::outcome::CommandError;
use crate::remote::api::{Api, parse};
use crate::remote::contexts::{self, Context, Contexts};
use crate::terminal::output::{Output, plain};
use clap::Args;
use contract::login::SESSION_TOKEN_PREFIX;
use ops::admin::users::User;
use secrets::{passwords, random};
use serde_json::json;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

const WAIT_MAX: Duration = Duration::from_secs(15 * 60);
/// A browser opens spare connections, and sends nothing on them.
const READ_TIMEOUT: Duration = Duration::from_secs(2);
const REQUEST_BYTES_MAX: u64 = 64 * 1024;

#[derive(Args, Debug)]
pub struct Login {
    /// Only print the address to open
    #[arg(long)]
    no_browser: bool,
    #[command(flatten)]
    api: Api,
}

impl Login {
    pub fn run(&self) -> Result<(), CommandError> {
        self.api.check_single_sign_on()?;
        let (name, context) = self.context()?;
        let verifier = random::secret();
        let unusable = |error| CommandError::failed(format!("cannot listen on loopback: {error}"));
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).map_err(unusable)?;
        let port = listener.local_addr().map_err(unusable)?.port();
        let url =
            format!("{}/console/sso?port={port}&challenge={}", self.api.address()?, passwords::challenge(&verifier));
        tell!(
            "Open this address in a browser:\n\n  {url}\n\nIf the browser runs on another machine, paste its code here."
        );
        if !self.no_browser {
            let opener = if cfg!(target_os = "macos") { "open" } else { "xdg-open" };
            // A server has no browser, and the address above serves there.
            let _ =
                Command::new(opener).arg(&url).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn();
        }
        let context = Context { token: Some(format!("{}.{verifier}", await_code(listener)?)), ..context };
        let user: User = parse(self.api.of_context(context.clone()).call("the login", "GET", "whoami", None)?)?;
        let mut file = Contexts::load()?;
        file.contexts.insert(name.clone(), context);
        file.current = Some(name.clone());
        file.save()?;
        let roles = if user.roles.is_empty() { "none".to_owned() } else { user.roles.join(", ") };
        let line = format!("logged in as {}; roles: {roles}; current context: {name}", user.name);
        let document = json!({ "context": name, "user": user.name, "roles": user.roles });
        Output::new(self.api.json).document_or_texts(&document, std::iter::once(plain(&line) + "\n"))
    }

    /// The chosen context, or else the context that is named after the broker's address.
    fn context(&self) -> Result<(String, Context), CommandError> {
        let api = self.api.address()?.to_string();
        let name = contexts::chosen().unwrap_or_else(|| api.rsplit('/').next().unwrap_or_default()).to_owned();
        let stored =
            Contexts::load()?.contexts.remove(&name).filter(|it| contexts::chosen().is_some() || it.api == api);
        let ca_file = self.api.ca_file().map(checked_authorities).transpose()?;
        let new = Context { tls: api.starts_with("https:"), api, server: None, amqp: None, ca_file: None, token: None };
        Ok((name, Context { ca_file, ..stored.unwrap_or(new) }))
    }
}

/// Both threads end with the process.
fn await_code(listener: TcpListener) -> Result<String, CommandError> {
    let (from_browser, codes) = mpsc::channel();
    let from_terminal = from_browser.clone();
    thread::spawn(move || {
        let code = listener.incoming().map_while(Result::ok).find_map(|stream| code_of_request(&stream));
        code.map(|code| from_browser.send(code))
    });
    thread::spawn(move || {
        let line = io::stdin().lines().map_while(Result::ok).find(|line| !line.trim().is_empty());
        line.map(|line| from_terminal.send(line.trim().to_owned()))
    });
    codes.recv_timeout(WAIT_MAX).map_err(|_| CommandError::failed("no browser has finished the login in time"))
}

fn code_of_request(mut stream: &TcpStream) -> Option<String> {
    stream.set_read_timeout(Some(READ_TIMEOUT)).ok()?;
    let lines = BufReader::new(stream.take(REQUEST_BYTES_MAX)).lines().map_while(Result::ok);
    let head = Vec::from_iter(lines.take_while(|line| !line.is_empty()));
    let (code, _) =
        head.first()?.strip_prefix("GET /").filter(|it| it.starts_with(SESSION_TOKEN_PREFIX))?.split_once(' ')?;
    let body = "The terminal has the code. You can close this window.\n";
    write!(stream, "HTTP/1.1 200 OK\r\ncontent-type: text/plain\r\ncontent-length: {}\r\n\r\n{body}", body.len())
        .ok()?;
    Some(code.to_owned())
}
