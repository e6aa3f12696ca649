// SPDX-License-Identifier: Apache-2.0
//! Logins over real connections: mechanisms, keys, tokens, namespaces, the first run, and hostile input.

use crate::node::tls::hear;
use crate::support::amqp_client::{AmqpClient, Received};
use crate::support::kafka_client::Client;
use crate::support::mqtt_client::{self, MqttClient};
use crate::support::process::{LONG, Node, TestDir, polylog, refused, serve};
use head_amqp::wire::methods::ConnectionStartOk;
use head_amqp::wire::{Method, frame};
use kafka_protocol::messages::alter_user_scram_credentials_request::{
    ScramCredentialDeletion, ScramCredentialUpsertion,
};
use kafka_protocol::messages::{
    AlterUserScramCredentialsRequest, DescribeUserScramCredentialsRequest, MetadataRequest, SaslAuthenticateRequest,
    SaslAuthenticateResponse, SaslHandshakeRequest,
};
use model::base64;
use ring::signature::{Ed25519KeyPair, KeyPair};
use serde_json::{Value, json};
use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::os::unix::fs::PermissionsExt;
use std::process::Stdio;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

const FAILED: i16 = 58;
const NO_DELAY: (&str, &str) = ("POLYLOG_AUTH_FAILURE_DELAY_MS", "0");

/// Runs the command line with the token of the data directory, and returns the standard output.
pub fn operate(dir: &TestDir, words: &str) -> String {
    let output = polylog().args(words.split(' ')).env("POLYLOG_DATA_DIR", dir.data()).output().unwrap();
    assert!(output.status.success(), "{words}: {:?}", refused(&output));
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

fn http_admits(node: &Node, flag: &str, secret: &str) -> bool {
    polylog().args(["user", "list", "--api", &node.http.to_string(), flag, secret]).output().unwrap().status.success()
}

fn handshake(client: &mut Client, mechanism: &'static str) -> i16 {
    client.call(1, &SaslHandshakeRequest::default().with_mechanism(mechanism.into())).error_code
}

fn step(client: &mut Client, message: &str) -> SaslAuthenticateResponse {
    client.call(2, &SaslAuthenticateRequest::default().with_auth_bytes(message.to_owned().into()))
}

pub fn log_in(address: SocketAddr, mechanism: &'static str, message: &str) -> Option<Client> {
    let mut client = Client::connect(address);
    assert_eq!(handshake(&mut client, mechanism), 0);
    let code = step(&mut client, message).error_code;
    assert!(code == 0 || (code == FAILED && is_closed(&mut client)), "{code}");
    (code == 0).then_some(client)
}

fn plain(address: SocketAddr, user: &str, password: &str) -> Option<Client> {
    log_in(address, "PLAIN", &format!("\0{user}\0{password}"))
}

fn bearer(node: &Node, token: &str) -> Option<Client> {
    log_in(node.kafka, "OAUTHBEARER", &format!("n,,\x01auth=Bearer {token}\x01\x01"))
}

fn is_closed(client: &mut Client) -> bool {
    client
        .stream
        .read(&mut [0])
        .map_or_else(|error| error.kind() == std::io::ErrorKind::ConnectionReset, |count| count == 0)
}

/// `None` means that the node closed the connection.
pub fn topics(client: &mut Client) -> Option<Vec<String>> {
    client.send(9, &MetadataRequest::default().with_topics(None));
    let answer = client.receive::<MetadataRequest>(9).ok()?;
    Some(answer.topics.into_iter().map(|topic| topic.name.unwrap().to_string()).collect())
}

fn until(mut condition: impl FnMut() -> bool) {
    let started = Instant::now();
    while !condition() {
        assert!(started.elapsed() < LONG);
        std::thread::sleep(Duration::from_millis(50));
    }
}

#[test]
fn a_password_a_key_and_a_token_work_in_every_protocol_and_survive_a_kill() {
    let dir = TestDir::new();
    let mut node = Node::start(&dir.data());
    let password = operate(&dir, "user create alice --admin");
    let key = operate(&dir, "user key create alice laptop");
    let token = operate(&dir, "user token alice ci");
    let expired = operate(&dir, "user token alice --lifetime 1ms");
    operate(&dir, "user delete guest --yes");
    node.kill();
    let node = Node::start_with(&dir.data(), &[NO_DELAY]);
    assert_eq!(topics(&mut Client::connect(node.kafka)), None, "without guest, every client needs credentials");
    for secret in [&password, &key] {
        plain(node.kafka, "alice", secret).unwrap().make_topic("t");
        assert!(http_admits(&node, "--login", &format!("alice:{secret}")));
        assert!(matches!(
            AmqpClient::log_in(node.amqp(), "alice", secret).1,
            Received::Method(Method::ConnectionTune(_))
        ));
    }
    let mut client = bearer(&node, &token).unwrap();
    assert!(http_admits(&node, "--token", &token) && !http_admits(&node, "--token", &expired));
    for file in ["master.key", "operator.token"] {
        assert_eq!(fs::metadata(dir.data().join(file)).unwrap().permissions().mode() & 0o777, 0o600);
    }
    operate(&dir, "user key delete alice laptop");
    operate(&dir, "user key delete alice ci");
    assert!(plain(node.kafka, "alice", &key).is_none() && bearer(&node, &token).is_none());
    operate(&dir, "user delete alice --yes");
    assert!(is_closed(&mut client));
}

#[test]
fn the_first_administrator_replaces_guest_and_only_in_a_new_directory() {
    let dir = TestDir::new();
    let (code, error) = refused(&serve(&dir.data()).env("POLYLOG_ADMIN_USER", "root").output().unwrap());
    assert!(code != 0 && error.contains("POLYLOG_ADMIN_PASSWORD"), "{error}");
    let file = dir.path().join("password");
    fs::write(&file, "first\n").unwrap();
    for password in [("POLYLOG_ADMIN_PASSWORD_FILE", file.to_str().unwrap()), ("POLYLOG_ADMIN_PASSWORD", "second")] {
        let node = Node::start_with(&dir.data(), &[NO_DELAY, ("POLYLOG_ADMIN_USER", "root"), password]);
        let admitted = ["root:first", "root:second", "guest:guest"].map(|login| http_admits(&node, "--login", login));
        assert_eq!(admitted, [true, false, false]);
    }
}

#[test]
fn the_login_name_then_the_listener_then_the_user_picks_the_namespace() {
    let dir = TestDir::new();
    let file = dir.path().join("polylog.toml");
    let listener = |name: &str| format!("[[kafka.listener]]\nname = {name:?}\nbind = \"127.0.0.1:0\"\n");
    fs::write(&file, listener("a") + &listener("b") + "namespace = \"listener\"\nrequire_login = true\n").unwrap();
    let node = Node::start_with(&dir.data(), &[("POLYLOG_CONFIG", file.to_str().unwrap())]);
    let second = node.ready["kafka"][1]["address"].as_str().unwrap().parse().unwrap();
    let vhosts = ["user", "listener", "name"];
    for vhost in vhosts {
        operate(&dir, &format!("vhost create {vhost}"));
        plain(node.kafka, &format!("{vhost}:guest"), "guest").unwrap().make_topic(vhost);
    }
    let password = operate(&dir, "user create ann --vhost user");
    for ((address, name), vhost) in [(node.kafka, "ann"), (second, "ann"), (second, "name:ann")].into_iter().zip(vhosts)
    {
        operate(&dir, &format!("permission set ann --vhost {vhost}"));
        assert_eq!(topics(&mut plain(address, name, &password).unwrap()).unwrap(), [vhost]);
    }
    assert!(plain(node.kafka, "nowhere:ann", &password).is_none());
    assert_eq!(topics(&mut Client::connect(second)), None);
}

#[test]
fn every_wrong_proof_waits_for_the_same_deadline_and_leaves_no_secret_in_the_log() {
    let dir = TestDir::new();
    let log = dir.path().join("log");
    let mut command = serve(&dir.data());
    command.args(["--log-level", "trace"]).stdout(Stdio::piped()).stderr(fs::File::create(&log).unwrap());
    let node = Node::attach(command.spawn().unwrap());
    let is_slow = |attempt: &mut dyn FnMut() -> bool| {
        let started = Instant::now();
        attempt() && started.elapsed() >= Duration::from_millis(250)
    };
    for (mechanism, message) in [
        ("PLAIN", "\0guest\0hunter2"),
        ("PLAIN", "\0nobody\0hunter2"),
        ("PLAIN", "hunter2"),
        ("SCRAM-SHA-256", "p=hunter2,,n=guest,r=1"),
        ("OAUTHBEARER", "n,,\x01auth=Bearer plt.Z3Vlc3Q.hunter2\x01\x01"),
    ] {
        assert!(is_slow(&mut || log_in(node.kafka, mechanism, message).is_none()), "{message:?}");
    }
    for (user, nonce_end) in [("guest", ""), ("guest", "hunter2"), ("nobody", "")] {
        let mut client = Client::connect(node.kafka);
        handshake(&mut client, "SCRAM-SHA-256");
        let challenge = step(&mut client, &format!("n,,n={user},r=1")).auth_bytes;
        let nonce = str::from_utf8(&challenge).unwrap().split_once(',').unwrap().0;
        let last = format!("c=biws,{nonce}{nonce_end},p={}", base64::write(&[0; 32]));
        assert!(is_slow(&mut || step(&mut client, &last).error_code == FAILED), "{last}");
    }
    assert!(is_slow(&mut || !http_admits(&node, "--token", "hunter2")));
    // Equal lines appear once, but the metrics count each closed connection.
    until(|| node.stat("polylog_refusals_total{setting=\"protocol\"}") == 8);
    assert!(fs::read_to_string(&log).unwrap().contains("Authentication failed"));
    assert!(!fs::read_to_string(&log).unwrap().contains("hunter2"));
}

#[test]
fn a_full_login_queue_refuses_no_sooner_than_a_wrong_password() {
    let dir = TestDir::new();
    let node = Node::start(&dir.data());
    let mut clients: Vec<_> = (0..160).map(|_| MqttClient::over(mqtt_client::socket(&node), 5)).collect();
    let started = Instant::now();
    for (guess, client) in clients.iter_mut().enumerate() {
        client.say(&format!("connect id=a name=guest password={guess}"));
        client.stream.set_nonblocking(true).unwrap();
    }
    until(|| clients.iter().any(|client| client.stream.peek(&mut [0]).is_ok()));
    assert!(started.elapsed() >= Duration::from_millis(250));
}

#[test]
fn a_stranger_gets_nothing_but_the_login_in_its_order() {
    let dir = TestDir::new();
    let node = Node::start_with(&dir.data(), &[("POLYLOG_AUTH_REQUIRE_LOGIN", "true")]);
    let connect = || Client::connect(node.kafka);
    assert_eq!(handshake(&mut connect(), "GSSAPI"), 33);
    assert_eq!(step(&mut connect(), "\0guest\0guest").error_code, 34);
    let mut halfway = connect();
    handshake(&mut halfway, "SCRAM-SHA-512");
    assert_eq!(step(&mut halfway, "n,,n=guest,r=1").error_code, 0);
    assert_eq!(topics(&mut halfway), None);
    let mut greedy = connect();
    greedy.stream.write_all(&[&100_000_u32.to_be_bytes()[..], &[0, 18, 0, 0]].concat()).unwrap();
    // The node may have closed the connection already. Otherwise the node would answer this ApiVersions request.
    let _ = greedy.stream.write_all(&[0; 99_996]);
    assert!(is_closed(&mut greedy));

    let mut old = connect();
    assert_eq!(old.call(0, &SaslHandshakeRequest::default().with_mechanism("PLAIN".into())).error_code, 0);
    old.stream.write_all(b"\0\0\0\x0c\0guest\0guest").unwrap();
    let mut length = [1; 4];
    old.stream.read_exact(&mut length).unwrap();
    assert_eq!((length, topics(&mut old)), ([0; 4], Some(Vec::new())), "version 0 sends bare messages");
}

#[test]
fn a_login_expires_unless_the_same_user_repeats_the_login() {
    let dir = TestDir::new();
    let node = Node::start_with(&dir.data(), &[NO_DELAY, ("POLYLOG_KAFKA_LOGIN_LIFETIME_MS_MAX", "300ms")]);
    let password = operate(&dir, "user create ann --admin");
    let [mut same, mut other, mut switching, mut lazy] = [(); 4].map(|()| plain(node.kafka, "ann", &password).unwrap());
    until(|| topics(&mut lazy).is_none());
    assert_eq!(
        (handshake(&mut same, "PLAIN"), step(&mut same, &format!("\0ann\0{password}")).session_lifetime_ms),
        (0, 300)
    );
    assert_eq!((handshake(&mut other, "PLAIN"), step(&mut other, "\0guest\0guest").error_code), (0, FAILED));
    assert_eq!(handshake(&mut switching, "SCRAM-SHA-256"), 34);
}

#[test]
fn a_scram_credential_replaces_the_password_and_only_an_administrator_sets_one() {
    let dir = TestDir::new();
    let node = Node::start_with(&dir.data(), &[NO_DELAY]);
    let old = operate(&dir, "user create ann");
    operate(&dir, "permission set ann");
    let salted = pbkdf2::pbkdf2_hmac_array::<sha2::Sha256, 32>(b"new", b"salt", 4096).to_vec();
    let good = ScramCredentialUpsertion::default().with_name("ann".into()).with_mechanism(1).with_iterations(4096);
    let good = || good.clone().with_salt("salt".into()).with_salted_password(salted.clone().into());
    let alter = |client: &mut Client, upsertions| {
        client.call(0, &AlterUserScramCredentialsRequest::default().with_upsertions(upsertions)).results[0].error_code
    };
    let mut ann = plain(node.kafka, "ann", &old).unwrap();
    let mut guest = Client::connect(node.kafka);
    assert_eq!(alter(&mut ann, vec![good()]), 31);
    assert_eq!(ann.call(0, &DescribeUserScramCredentialsRequest::default()).error_code, 31);
    assert_eq!(alter(&mut guest, vec![good(), good()]), 92);
    assert_eq!(alter(&mut guest, vec![good().with_mechanism(3)]), 33);
    for bad in [
        good().with_iterations(4095),
        good().with_iterations(-1),
        good().with_mechanism(2),
        good().with_name("".into()),
    ] {
        assert_eq!(alter(&mut guest, vec![bad]), 93);
    }
    let admitted = || [&old, "new"].map(|password| plain(node.kafka, "ann", password).is_some());
    assert_eq!(admitted(), [true, false]);
    assert_eq!(alter(&mut guest, vec![good()]), 0);
    assert_eq!(admitted(), [true, true], "the other mechanism still has the old password");
    let other = ScramCredentialDeletion::default().with_name("ann".into()).with_mechanism(2);
    let deletion = AlterUserScramCredentialsRequest::default().with_deletions(vec![other]);
    assert_eq!([(); 2].map(|()| guest.call(0, &deletion).results[0].error_code), [0, 91]);
    assert_eq!(admitted(), [false, true]);
}

#[test]
fn a_local_amqp_client_needs_no_credentials() {
    let dir = TestDir::new();
    let node = Node::start(&dir.data());
    let mut stream = Client::connect(node.amqp()).stream;
    stream.write_all(b"AMQP\x00\x00\x09\x01").unwrap();
    hear(&mut stream);
    let mut out = bytes::BytesMut::new();
    frame::put_method(&mut out, 0, &ConnectionStartOk { mechanism: "ANONYMOUS".into(), ..Default::default() }.into());
    stream.write_all(&out).unwrap();
    assert!(matches!(hear(&mut stream), Method::ConnectionTune(_)));
}

#[test]
fn a_remote_client_without_credentials_needs_a_switch_and_is_no_administrator() {
    // Connecting a UDP socket sends nothing and reveals this machine's outward address.
    let probe = UdpSocket::bind("0.0.0.0:0").unwrap();
    if probe.connect("192.0.2.1:9").is_err() {
        return eprintln!("skipped: this machine has no route beyond loopback");
    }
    let outward = format!("{}:0", probe.local_addr().unwrap().ip());
    for is_allowed in [false, true] {
        let dir = TestDir::new();
        let mut command = serve(&dir.data());
        command
            .args(["--kafka", &outward, "--http", &outward])
            .args(is_allowed.then_some("--insecure-allow-anonymous"));
        let node = Node::from(command);
        let mut client = Client::connect(node.kafka);
        assert_eq!(topics(&mut client).is_some(), is_allowed);
        if is_allowed {
            client.make_topic("t");
            assert_eq!(client.call(0, &DescribeUserScramCredentialsRequest::default()).error_code, 31);
        }
        assert!(plain(node.kafka, "guest", "guest").is_none());
        assert!(plain(node.kafka, "alice", &operate(&dir, "user create alice --admin")).is_some());
        assert_eq!(["/readyz", "/metrics", "/v1/node"].map(|path| node.get(path).0), [200, 401, 401]);
    }
}

#[test]
fn an_imported_mosquitto_user_keeps_password_and_keys_through_the_upgrade() {
    let dir = TestDir::new();
    let node = Node::start_with(&dir.data(), &[("POLYLOG_AUTH_UPGRADE_MOSQUITTO_HASHES", "true")]);
    let hash = base64::write(&pbkdf2::pbkdf2_hmac_array::<sha2::Sha512, 64>(b"secret", b"salt", 101));
    let file = dir.path().join("passwords");
    fs::write(&file, format!("# devices\nann:$7$101$c2FsdA==${hash}\n")).unwrap();
    operate(&dir, &format!("user import-mosquitto {}", file.display()));
    let key = operate(&dir, "user key create ann k");
    assert!(plain(node.kafka, "ann", "secret").is_some());
    let mut guest = Client::connect(node.kafka);
    until(|| guest.call(0, &DescribeUserScramCredentialsRequest::default()).results.len() == 2);
    assert!(plain(node.kafka, "ann", "secret").is_some() && plain(node.kafka, "ann", &key).is_some());
}

#[test]
fn an_imported_fleet_keeps_its_cheap_hashes_and_returns_at_once_after_a_kill() {
    // The queue of slow checks holds 128 logins of one address.
    const DEVICE_COUNT: usize = 200;
    let dir = TestDir::new();
    let mut node = Node::start(&dir.data());
    let hash = base64::write(&pbkdf2::pbkdf2_hmac_array::<sha2::Sha512, 64>(b"secret", b"salt", 101));
    let users: String = (0..DEVICE_COUNT).map(|number| format!("d{number}:$7$101$c2FsdA==${hash}\n")).collect();
    for (kind, text) in [("user", users.as_str()), ("rule", "pattern readwrite #\n")] {
        fs::write(dir.path().join(kind), text).unwrap();
        operate(&dir, &format!("{kind} import-mosquitto {}", dir.path().join(kind).display()));
    }
    for _ in 0..2 {
        let mut devices: Vec<_> = (0..DEVICE_COUNT).map(|_| MqttClient::over(mqtt_client::socket(&node), 4)).collect();
        for (number, device) in devices.iter_mut().enumerate() {
            device.say(&format!("connect id=d{number} name=d{number} password=secret"));
        }
        assert!(devices.iter_mut().all(|device| device.hear() == "connack 00"));
        node.kill();
        node = Node::start_with(&dir.data(), &[NO_DELAY]);
    }
    assert!(plain(node.kafka, "d0", "wrong").is_none());
    let verifiers = Client::connect(node.kafka).call(0, &DescribeUserScramCredentialsRequest::default()).results;
    assert_eq!(verifiers.len(), 1, "an upgrade would have given the devices SCRAM verifiers");
}

/// Serves one key for each request: key 1, and from then on key 2.
fn serve_keys() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = format!("http://{}/keys", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for (mut stream, key) in listener.incoming().flatten().zip([1].into_iter().chain(std::iter::repeat(2))) {
            BufReader::new(&stream).lines().map_while(Result::ok).find(String::is_empty);
            let x = base64::write_id(key_pair(key).public_key().as_ref());
            let keys = json!({ "keys": [{ "kty": "OKP", "crv": "Ed25519", "kid": key.to_string(), "x": x }] });
            // The test may have ended.
            let _ = stream.write_all(format!("HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n{keys}").as_bytes());
        }
    });
    address
}

fn key_pair(key: u8) -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[key; 32]).unwrap()
}

/// A valid token, except that `field` has `value` in the header and in the claims.
fn token(key: u8, field: &str, value: &Value) -> String {
    let now_s = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();
    let claims = json!({
        "iss": "idp", "aud": ["other", "broker"], "sub": "guest", "exp": now_s + 3600,
        "scope": "broker.role:administrator",
    });
    let parts = [json!({ "alg": "EdDSA", "kid": key.to_string() }), claims].map(|mut part| {
        part[field] = value.clone();
        base64::write_id(part.to_string().as_bytes())
    });
    let signed = parts.join(".");
    format!("{signed}.{}", base64::write_id(key_pair(key).sign(signed.as_bytes()).as_ref()))
}

#[test]
fn only_a_current_token_of_the_configured_provider_logs_in() {
    let dir = TestDir::new();
    let claims = [NO_DELAY, ("POLYLOG_OAUTH_ISSUER", "idp"), ("POLYLOG_OAUTH_AUDIENCE", "broker")];
    let node = Node::start_with(&dir.data(), &[&claims[..], &[("POLYLOG_OAUTH_JWKS", &serve_keys())]].concat());
    let [first, second] = [1, 2].map(|key| token(key, "typ", &json!("JWT")));
    assert!(bearer(&node, &first).is_some() && http_admits(&node, "--token", &first));
    let faults = json!({
        "alg": ["none", "HS256", null], "crit": [["x"]], "iss": ["foreign", null], "aud": ["other", null],
        "sub": ["\n", "", 1], "exp": [1, -1, null, "never"], "nbf": [1e18, "now"],
    });
    for (field, values) in faults.as_object().unwrap() {
        for value in values.as_array().unwrap() {
            assert!(bearer(&node, &token(1, field, value)).is_none(), "{field} = {value}");
        }
    }
    let unsigned = token(1, "alg", &json!("none"));
    assert!(bearer(&node, unsigned.trim_end_matches(|letter| letter != '.')).is_none());
    assert!(bearer(&node, &token(3, "kid", &json!("1"))).is_none(), "a foreign key");
    operate(&dir, "user create root --admin --no-password");
    assert!(log_in(node.kafka, "OAUTHBEARER", &format!("n,a=root,\x01auth=Bearer {first}\x01\x01")).is_none());
    assert!(!http_admits(&node, "--token", &token(1, "scope", &json!(""))), "the rights of the local guest");
    until(|| bearer(&node, &second).is_some());
    assert!(bearer(&node, &first).is_none(), "the provider has retired this key");
}

#[test]
fn a_refused_client_has_time_to_read_the_refusal_but_gets_no_further_answer() {
    let dir = TestDir::new();
    let node = Node::start(&dir.data());
    let mut client = Client::connect(node.kafka);
    let started = Instant::now();
    assert_eq!(handshake(&mut client, "GSSAPI"), 33);
    assert_eq!(topics(&mut client), None);
    assert!(started.elapsed() >= Duration::from_millis(90));
}
