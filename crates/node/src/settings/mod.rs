// SPDX-License-Identifier: Apache-2.0
//! Merges a node's own sources of settings: a flag beats the environment, then the file, then the default.
//! `central.rs` later puts the central values between the file and the default.
//!
//! Owns: that precedence, and the list of listeners. An error names its location and the nearest valid setting.
//! Must not know: how the node and the heads use the values.

pub mod central;
mod ephemeral;
pub mod file;
mod image;
mod list;
mod log_stores;
mod mode;
mod peers;
pub mod show;
mod tables;

pub use list::Settings;
pub use mode::StorageMode;

use crate::heads::Heads;
use contract::Protocol;
use contract::settings::{Declaration, Kind, Value, Values, read_host};
use kernel::auth::Network;
use ops::admin::consoles::{CLUSTERS_SETTING, read_clusters};
use ops::text::nearest::nearest;
use std::collections::BTreeMap;
use std::fmt;
use std::net::{SocketAddr, ToSocketAddrs};
use std::path::{Path, PathBuf};

/// Holds the first administrator's password. This variable is no setting, because `polylog settings` prints settings.
pub const ADMIN_PASSWORD: &str = "POLYLOG_ADMIN_PASSWORD";

/// `POLYLOG_` variables that are not settings.
const OTHER_VARIABLES: &[&str] = &[
    ADMIN_PASSWORD,
    "POLYLOG_AMQP_SERVER",
    "POLYLOG_API",
    "POLYLOG_CA_FILE",
    "POLYLOG_CERT_FILE",
    "POLYLOG_CONFIG",
    "POLYLOG_CONTEXT",
    "POLYLOG_CONTEXTS_FILE",
    "POLYLOG_KEY_FILE",
    "POLYLOG_LOGIN",
    "POLYLOG_MECHANISM",
    "POLYLOG_PLANTED",
    "POLYLOG_SERVER",
    "POLYLOG_TLS",
    "POLYLOG_TOKEN",
    // The S3 servers of the tests.
    "POLYLOG_GARAGE",
    "POLYLOG_MINIO",
    "POLYLOG_VERSITYGW",
    "POLYLOG_WEED",
];

/// Earlier names of settings, and the present names. A file and the environment may use either.
const RENAMED: [(&str, &str); 1] = [("memory.read_ahead_bytes_max", "memory.block_cache_bytes_max")];

/// Whether Kubernetes or Docker has injected the variable for a service such as `polylog` or `polylog-external`.
///
/// Only `POLYLOG_KAFKA_SERVICE_HOST` tells the `POLYLOG_KAFKA_PORT` of a service from an operator's mistake.
fn is_service_link(variable: &str, env: &[(String, String)]) -> bool {
    let services = env.iter().filter_map(|(name, _)| name.strip_suffix("_SERVICE_HOST"));
    let mut endings = services.chain(["POLYLOG"]).filter_map(|service| variable.strip_prefix(service));
    endings.any(|ending| ending.starts_with("_SERVICE_") || ending.starts_with("_PORT"))
}

/// An invalid setting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SettingsError {
    /// File and line, variable or flag.
    pub place: String,
    pub why: String,
}

impl fmt::Display for SettingsError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.place, self.why)
    }
}

impl std::error::Error for SettingsError {}

/// The origin of a value, in ascending precedence.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    Default,
    Central,
    File { line: usize },
    Env,
    Flag,
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Source::Default => f.write_str("default"),
            Source::Central => f.write_str("central"),
            Source::File { line } => write!(f, "file, line {line}"),
            Source::Env => f.write_str("environment"),
            Source::Flag => f.write_str("flag"),
        }
    }
}

/// The configuration of one listener.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listener {
    pub protocol: &'static str,
    pub name: String,
    pub bind: SocketAddr,
    /// The host that clients are told to connect to, and the port if it differs from the bound port.
    pub advertise: Option<(String, Option<u16>)>,
    /// Whether a failure to bind stops the start.
    pub is_wanted: bool,
    /// The port that clients are told if `advertise` has none. `None` means the bound port.
    pub named_port: Option<u16>,
    /// `None` means plaintext.
    pub tls: Option<TlsFiles>,
    pub login: ListenerLogin,
    pub proxies: Proxies,
}

/// The proxies in front of a listener.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Proxies {
    /// A connection from these networks begins with a PROXY header. Every other connection comes from its client.
    pub networks: Vec<Network>,
    /// A header may name the client certificate that its proxy has verified.
    pub may_certify: bool,
}

impl Proxies {
    /// Reads addresses and ranges with commas between them.
    fn read(text: &str) -> Result<Proxies, String> {
        let wrong = |word| format!("must list addresses or ranges, such as \"10.0.0.7, 10.1.0.0/16\", not {word:?}");
        let words = text.split(',').map(str::trim).filter(|word| !word.is_empty());
        let networks = words.map(|word| word.parse().map_err(|_| wrong(word))).collect::<Result<_, _>>()?;
        Ok(Proxies { networks, may_certify: false })
    }
}

/// A listener's part in the login of its clients.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ListenerLogin {
    /// The namespace of clients that name none.
    pub namespace: Option<String>,
    /// Refuses clients without credentials, even on loopback.
    pub is_required: bool,
    /// A client with an unknown user name counts as a client without credentials.
    pub admits_unknown_users: bool,
    /// A verified certificate needs no user of its name.
    pub admits_any_certificate: bool,
    pub mapping_rules: crate::access::mapping_rules::MappingRules,
    /// A certificate without a user and without mapping rules goes by its distinguished name, not its common name.
    pub prefers_distinguished_name: bool,
    /// The protocol creates no object that acts for its owner, so a fleet's logins need not be stored.
    pub skips_leases: bool,
    pub grants: Grants,
}

/// A listener's treatment of the grants of SQL sessions and jobs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Grants {
    #[default]
    Refused,
    /// The listener's head keeps the holder of a grant from administration.
    Admitted,
    /// The listener refuses every other proof.
    Required,
}

/// Paths of PEM files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFiles {
    /// The listener's certificate, followed by any intermediates.
    pub certificate: PathBuf,
    pub key: PathBuf,
    /// If set, clients need a certificate signed by one of these CAs.
    pub client_ca: Option<PathBuf>,
    /// The revocation lists of these CAs.
    pub client_crl: Option<PathBuf>,
    /// The listener also serves clients without TLS.
    pub allows_plaintext: bool,
}

/// The configuration after all sources are merged.
#[derive(Clone, Debug)]
pub struct Loaded {
    pub heads: Heads,
    pub settings: Settings,
    /// `PROTOCOL.bind` and `PROTOCOL.advertise` apply to the first listener of each protocol.
    pub listeners: Vec<Listener>,
    /// The proxies in front of every HTTP address.
    pub http_proxies: Proxies,
    pub egress_allow: Vec<Network>,
    /// The setting `tables.url` as `file:///…` or `s3://…`, without a final slash.
    pub tables_url: String,
    /// The entries of `bucket.log_url`: none, one or three.
    pub log_addresses: Vec<s3::LogAddress>,
    /// The address and the files of HTTPS.
    pub https: Option<(SocketAddr, TlsFiles)>,
    /// The values of the node's and the heads' settings.
    pub values: Values,
    pub sources: BTreeMap<&'static str, Source>,
}

/// The unparsed sources, in ascending precedence.
#[derive(Debug, Default)]
pub struct Sources<'a> {
    /// Path (for messages) and text.
    pub file: Option<(&'a Path, &'a str)>,
    /// Environment variables.
    pub env: Vec<(String, String)>,
    /// Setting name and text.
    pub flags: Vec<(&'static str, String)>,
}

/// Merges all sources.
///
/// # Errors
/// The first unknown or invalid setting.
pub fn load(heads: Heads, sources: &Sources<'_>) -> Result<Loaded, SettingsError> {
    let mut values = BTreeMap::new();
    for setting in heads.settings() {
        let value = read(setting, setting.default, || "built in".to_owned())?;
        values.insert(setting.name, (value, Source::Default));
    }

    let mut file = file::File::default();
    if let Some((path, text)) = sources.file {
        file = file::parse(heads, path, text)?;
        for entry in &file.entries {
            let place = || format!("{}:{}", path.display(), entry.line);
            let value = read(declaration(heads, entry.name), &entry.text, place)?;
            values.insert(entry.name, (value, Source::File { line: entry.line }));
            if let Some((section, key @ ("bind" | "advertise"))) = entry.name.split_once('.')
                && file.listeners.iter().any(|table| table.protocol == section)
            {
                let why =
                    format!("{} conflicts with [[{section}.listener]]: set {key} in the first listener", entry.name);
                return Err(SettingsError { place: place(), why });
            }
        }
    }

    let is_image = sources.env.iter().any(|(variable, text)| variable == "POLYLOG_CONTAINER" && text == "true");
    for (variable, text) in &sources.env {
        if !variable.starts_with("POLYLOG_")
            || OTHER_VARIABLES.contains(&variable.as_str())
            || is_service_link(variable, &sources.env)
        {
            continue;
        }
        let renamed = RENAMED.iter().find(|(old, _)| contract::settings::env_of(old) == *variable);
        let is_meant = |setting: &&Declaration| match renamed {
            Some((_, name)) => setting.name == *name,
            None => setting.env() == *variable,
        };
        let Some(setting) = heads.settings().find(is_meant) else {
            let names = heads.settings().map(Declaration::env);
            let hint = nearest(variable, names).map(|near| format!("; did you mean {near}?")).unwrap_or_default();
            return Err(SettingsError {
                place: "environment".to_owned(),
                why: format!("unknown setting {variable}{hint}"),
            });
        };
        if renamed.is_some() && sources.env.iter().any(|(other, _)| *other == setting.env()) {
            let why = format!("{variable} is the earlier name of {}; set only one of them", setting.env());
            return Err(SettingsError { place: "environment".to_owned(), why });
        }
        let place = || format!("environment: {variable}");
        if is_image && image::yields_to(&file, setting, text).map_err(|why| SettingsError { place: place(), why })? {
            continue;
        }
        let value = read(setting, text, place)?;
        values.insert(setting.name, (value, Source::Env));
    }

    for (name, text) in &sources.flags {
        let setting = declaration(heads, name);
        let flag = setting.flag.map_or("", |(flag, _)| flag);
        let value = read(setting, text, || format!("--{flag}"))?;
        values.insert(setting.name, (value, Source::Flag));
    }

    ephemeral::derive(heads, &mut values).map_err(|why| SettingsError { place: "ephemeral".to_owned(), why })?;
    peers::derive_defaults(&mut values).map_err(|why| SettingsError { place: "cluster.peers".to_owned(), why })?;

    let path = sources.file.map(|(path, _)| path);
    let sources = values.iter().map(|(name, (_, source))| (*name, source.clone())).collect();
    let values = Values(values.into_iter().map(|(name, (value, _))| (name, value)).collect());
    let settings = Settings::from_values(&values);
    let http_proxies = Proxies::read(&settings.http_proxy_protocol_from)
        .map_err(|why| SettingsError { place: "http.proxy_protocol_from".to_owned(), why })?;
    let egress_allow = Proxies::read(&settings.egress_allow)
        .map_err(|why| SettingsError { place: "egress.allow".to_owned(), why })?
        .networks;
    let tables_url = tables::url(&settings).map_err(|why| SettingsError { place: "tables.url".to_owned(), why })?;
    let log_addresses =
        log_stores::addresses(&settings).map_err(|why| SettingsError { place: "bucket.log_url".to_owned(), why })?;
    let https = https(&settings)?;
    check_public_url(&settings.http_public_url)?;
    read_clusters(&settings.console_clusters)
        .map_err(|why| SettingsError { place: CLUSTERS_SETTING.to_owned(), why })?;
    let mut loaded = Loaded {
        heads,
        settings,
        listeners: Vec::new(),
        http_proxies,
        egress_allow,
        tables_url,
        log_addresses,
        https,
        values,
        sources,
    };
    for protocol in heads.protocols() {
        loaded.add_listeners(protocol, listeners(&file, protocol.name, path)?);
    }
    Ok(loaded)
}

/// The default of every setting, for tools that open a data directory without serving it.
pub fn defaults(heads: Heads) -> Values {
    load(heads, &Sources::default()).expect("a test checks that every default is valid").values
}

impl Loaded {
    /// Adds the protocol's listeners from the file, or else its default listener. A `bind` of `off` adds none.
    fn add_listeners(&mut self, protocol: &Protocol, mut listeners: Vec<Listener>) {
        let is_given = |setting: &Declaration| self.sources[setting.name] != Source::Default;
        let setting = protocol.setting("bind").expect("a test checks that every protocol declares `bind`");
        let bind: Option<SocketAddr> = self.values.get(setting.name);
        let is_usual =
            listeners.is_empty() && bind.is_some_and(|bind| setting.default.ends_with(&format!(":{}", bind.port())));
        match (listeners.first_mut(), bind) {
            (Some(_), _) if !is_given(setting) => {}
            (_, None) => return,
            (Some(first), Some(bind)) => first.bind = bind,
            (None, Some(bind)) => listeners.push(Listener {
                protocol: protocol.name,
                name: "default".to_owned(),
                bind,
                advertise: None,
                named_port: None,
                is_wanted: is_given(setting) || setting.kind == Kind::Address,
                tls: None,
                login: ListenerLogin::default(),
                proxies: Proxies::default(),
            }),
        }
        if let Some(advertise) = protocol.setting("advertise").filter(|setting| is_given(setting)) {
            listeners[0].advertise = read_host(&self.values.get::<String>(advertise.name)).ok();
        }
        let admits = protocol.setting("admit_unknown_users").is_some_and(|setting| self.values.get(setting.name));
        listeners.iter_mut().for_each(|listener| listener.login.admits_unknown_users = admits);
        listeners.extend(self.companion(protocol, "grpc", &listeners[0], is_usual));
        // A VIP client subtracts 2 from every port that the broker names, so the broker names the first port.
        let vip = self.companion(protocol, "vip", &listeners[0], is_usual);
        let named_port = Some(listeners[0].bind.port()).filter(|port| *port != 0);
        listeners.extend(vip.map(|vip| Listener { named_port, ..vip }));
        self.listeners.append(&mut listeners);
    }

    /// Repeats the first listener at `NAME_bind`. By default, the second port accompanies only the usual first port.
    fn companion(&self, protocol: &Protocol, name: &str, first: &Listener, is_usual: bool) -> Option<Listener> {
        let setting = protocol.setting(&format!("{name}_bind"))?;
        let stated: SocketAddr = self.values.get::<Option<SocketAddr>>(setting.name)?;
        let is_wanted = self.sources[setting.name] != Source::Default;
        let bind =
            if is_wanted { stated } else { is_usual.then(|| SocketAddr::new(first.bind.ip(), stated.port()))? };
        Some(Listener { name: name.to_owned(), bind, is_wanted, ..first.clone() })
    }

    pub fn listeners_of(&self, protocol: &str) -> impl Iterator<Item = &Listener> {
        self.listeners.iter().filter(move |listener| listener.protocol == protocol)
    }
}

/// A browser's `Origin` has no path, so a URL with a path would never match.
fn check_public_url(url: &str) -> Result<(), SettingsError> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b".-_:[]".contains(&byte);
    let host = url.strip_prefix("https://").or(url.strip_prefix("http://")).unwrap_or_default();
    if url.is_empty() || (!host.is_empty() && host.bytes().all(is_plain)) {
        return Ok(());
    }
    let why = "expected a scheme and a host without a path, such as https://mq.example.com".to_owned();
    Err(SettingsError { place: "http.public_url".to_owned(), why })
}

/// A half-made HTTPS must stop the start, because the operator would otherwise trust a port without TLS.
fn https(settings: &Settings) -> Result<Option<(SocketAddr, TlsFiles)>, SettingsError> {
    let file = |text: &String| (!text.is_empty()).then(|| PathBuf::from(text));
    let certificate = file(&settings.http_tls_certificate);
    let key = file(&settings.http_tls_key);
    let client_crl = file(&settings.http_tls_client_crl);
    if settings.http_tls_client_ca.is_empty()
        && (client_crl.is_some() || !settings.http_principal_mapping_rules.is_empty())
    {
        let why = "http.tls_client_crl and http.principal_mapping_rules need http.tls_client_ca".to_owned();
        return Err(SettingsError { place: "http".to_owned(), why });
    }
    match (settings.http_tls_bind, certificate, key, file(&settings.http_tls_client_ca)) {
        (None, None, None, None) => Ok(None),
        (Some(bind), Some(certificate), Some(key), client_ca) => {
            Ok(Some((bind, TlsFiles { certificate, key, client_ca, client_crl, allows_plaintext: false })))
        }
        _ => {
            let why = "HTTPS needs http.tls_bind, http.tls_certificate and http.tls_key together".to_owned();
            Err(SettingsError { place: "http".to_owned(), why })
        }
    }
}

fn resolve(host_and_port: &str) -> Result<SocketAddr, String> {
    let mut addresses = host_and_port.to_socket_addrs().map_err(|error| error.to_string())?;
    addresses.next().ok_or_else(|| "the host has no address".to_owned())
}

fn declaration(heads: Heads, name: &str) -> &'static Declaration {
    heads.settings().find(|setting| setting.name == name).expect("the name comes from the settings list")
}

fn read(setting: &Declaration, text: &str, place: impl Fn() -> String) -> Result<Value, SettingsError> {
    setting
        .kind
        .read_resolving(text, resolve)
        .map_err(|why| SettingsError { place: place(), why: format!("{} {why}", setting.name) })
}

/// Validates the file's listeners of one kind.
fn listeners(file: &file::File, section: &'static str, path: Option<&Path>) -> Result<Vec<Listener>, SettingsError> {
    let mut listeners: Vec<Listener> = Vec::new();
    for table in file.listeners.iter().filter(|table| table.protocol == section) {
        let place = |line: usize| format!("{}:{line}", path.unwrap_or_else(|| Path::new("")).display());
        let mut name = None;
        let mut bind = None;
        let mut advertise = None;
        let mut certificate = None;
        let mut key_file = None;
        let mut client_ca = None;
        let mut client_crl = None;
        let mut login = ListenerLogin::default();
        let mut allows_plaintext = false;
        let mut proxies = Proxies::default();
        for (key, text, line) in &table.entries {
            let wrong =
                |why: String| SettingsError { place: place(*line), why: format!("{section}.listener.{key} {why}") };
            let is_on = || Kind::Switch.read(text).map(|value| value == Value::Switch(true)).map_err(wrong);
            match *key {
                "name" if text.trim().is_empty() => return Err(wrong("must not be empty".to_owned())),
                "name" => name = Some(text.clone()),
                "bind" => {
                    if let Value::Address(address) = Kind::Address.read_resolving(text, resolve).map_err(wrong)? {
                        bind = Some(address);
                    }
                }
                "namespace" => login.namespace = Some(text.clone()),
                "require_login" => login.is_required = is_on()?,
                "admit_any_certificate" => login.admits_any_certificate = is_on()?,
                "allow_plaintext" => allows_plaintext = is_on()?,
                "proxy_protocol_from" => proxies.networks = Proxies::read(text).map_err(wrong)?.networks,
                "trust_proxy_certificates" => proxies.may_certify = is_on()?,
                "tls_certificate" => certificate = Some(PathBuf::from(text)),
                "tls_client_crl" => client_crl = Some(PathBuf::from(text)),
                "principal_mapping_rules" => login.mapping_rules = text.parse().map_err(wrong)?,
                "tls_key" => key_file = Some(PathBuf::from(text)),
                "tls_client_ca" => client_ca = Some(PathBuf::from(text)),
                _ => {
                    Kind::Host.read(text).map_err(wrong)?;
                    advertise = read_host(text).ok();
                }
            }
        }
        let missing = |key: &str| SettingsError {
            place: place(table.line),
            why: format!("[[{section}.listener]] needs {key:?}"),
        };
        let name = name.ok_or_else(|| missing("name"))?;
        let bind = bind.ok_or_else(|| missing("bind"))?;
        if listeners.iter().any(|other| other.name == name) {
            let why = format!("two listeners are called {name:?}");
            return Err(SettingsError { place: place(table.line), why });
        }
        if allows_plaintext && client_ca.is_some() {
            let why = "allow_plaintext would let clients bypass tls_client_ca".to_owned();
            return Err(SettingsError { place: place(table.line), why });
        }
        if proxies.may_certify && proxies.networks.is_empty() {
            return Err(missing("proxy_protocol_from"));
        }
        let reads_certificates = login.admits_any_certificate || !login.mapping_rules.is_empty();
        if client_ca.is_none() && (client_crl.is_some() || (reads_certificates && !proxies.may_certify)) {
            return Err(missing("tls_client_ca"));
        }
        let tls = match (certificate, key_file) {
            (Some(certificate), Some(key)) => {
                Some(TlsFiles { certificate, key, client_ca, client_crl, allows_plaintext })
            }
            (None, Some(_)) => return Err(missing("tls_certificate")),
            (Some(_), None) => return Err(missing("tls_key")),
            (None, None) if client_ca.is_some() => return Err(missing("tls_certificate")),
            (None, None) => None,
        };
        listeners.push(Listener {
            protocol: section,
            name,
            bind,
            advertise,
            named_port: None,
            is_wanted: true,
            tls,
            login,
            proxies,
        });
    }
    Ok(listeners)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::heads::Description;

    const HEADS: Heads = Heads(
        &[
            Description::of::<head_kafka::Kafka>(),
            Description::of::<head_amqp::Amqp>(),
            Description::of::<head_rocketmq::RocketMq>(),
        ],
        &[],
    );

    fn load_file(text: &str) -> Result<Loaded, String> {
        let sources = Sources { file: Some((Path::new("polylog.toml"), text)), ..Sources::default() };
        load(HEADS, &sources).map_err(|error| error.to_string())
    }

    #[test]
    fn a_flag_beats_the_environment_beats_the_file_beats_the_default() {
        let text = "storage = \"memory\"\n[kafka]\nbind = \"127.0.0.1:1\"\ndefault_partitions = 3\n";
        let sources = Sources {
            file: Some((Path::new("f"), text)),
            env: vec![
                ("POLYLOG_KAFKA_BIND".into(), "127.0.0.1:2".into()),
                ("POLYLOG_SHARDS".into(), "2".into()),
                ("PATH".into(), "/bin".into()),
                ("POLYLOG_SERVICE_HOST".into(), "10.0.0.1".into()),
                ("POLYLOG_PORT_9092_TCP".into(), "tcp://10.0.0.1:9092".into()),
                ("POLYLOG_KAFKA_SERVICE_HOST".into(), "10.0.0.2".into()),
                ("POLYLOG_KAFKA_PORT".into(), "tcp://10.0.0.2:9092".into()),
            ],
            flags: vec![("kafka.bind", "127.0.0.1:3".into())],
        };
        let loaded = load(HEADS, &sources).unwrap();
        assert_eq!(loaded.values.get::<SocketAddr>("kafka.bind").port(), 3);
        assert_eq!(loaded.settings.shards, Some(2));
        assert_eq!(loaded.values.get::<u64>("kafka.default_partitions"), 3);
        assert_eq!(loaded.settings.storage, StorageMode::Memory);
        assert_eq!(loaded.values.get::<u64>("kafka.idle_ms_max"), 600_000);
        assert_eq!(loaded.sources["kafka.bind"], Source::Flag);
        assert_eq!(loaded.sources["kafka.default_partitions"], Source::File { line: 4 });
        assert_eq!(loaded.listeners[0].bind.port(), 3);
    }

    #[test]
    fn a_wrong_setting_names_file_line_and_the_nearest_right_name() {
        for (text, message) in [
            (
                "[kafka]\n\ndefualt_partitions = 3\n",
                "polylog.toml:3: unknown setting \"kafka.defualt_partitions\"; did you \
                 mean \"kafka.default_partitions\"?",
            ),
            ("stroage = \"local\"\n", "polylog.toml:1: unknown setting \"stroage\"; did you mean \"storage\"?"),
            ("[kafak]\nbind = \"x\"\n", "polylog.toml:1: unknown section \"kafak\"; did you mean \"kafka\"?"),
            ("[nonsense]\nbind = \"x\"\n", "polylog.toml:1: unknown section \"nonsense\""),
            (
                "[kafka]\nrequest_bytes_max = 64\n",
                "polylog.toml:2: kafka.request_bytes_max needs a unit (B, KiB, MiB, GiB, TiB, kB, MB, GB), such \
                 as \"64MiB\"",
            ),
            (
                "[kafka]\nidle_ms_max = \"0\"\n",
                "polylog.toml:2: kafka.idle_ms_max is out of range: allowed is 10ms to 30d",
            ),
            ("storage = 5\n", "polylog.toml:1: storage must be text in quotes, not integer"),
            (
                "insecure_allow_anonymous = \"yes\"\n",
                "polylog.toml:1: insecure_allow_anonymous must be true or false, not \"yes\"",
            ),
            ("shards = 0.5\n", "polylog.toml:1: shards must be a number or \"auto\", not float"),
        ] {
            assert_eq!(load_file(text).unwrap_err(), message, "{text}");
        }
        let broken = load_file("a = 1\nb = \"unterminated\nc = 2\n").unwrap_err();
        assert!(broken.starts_with("polylog.toml:2: "), "{broken}");
    }

    #[test]
    fn a_wrong_variable_or_flag_is_named() {
        let with_env = |name: &str, text: &str| {
            let env = vec![(name.to_owned(), text.to_owned())];
            load(HEADS, &Sources { env, ..Sources::default() }).unwrap_err().to_string()
        };
        assert_eq!(
            with_env("POLYLOG_KAFKA_DEFAULT_PARTITION", "3"),
            "environment: unknown setting POLYLOG_KAFKA_DEFAULT_PARTITION; did you mean \
             POLYLOG_KAFKA_DEFAULT_PARTITIONS?"
        );
        assert_eq!(
            with_env("POLYLOG_SHARDS", "many"),
            "environment: POLYLOG_SHARDS: shards must be a whole number (auto, or 1 to 1024), not \"many\""
        );
        assert!(with_env("POLYLOG_KAFKA_PORT", "9092").contains("unknown setting"));
        let flags = vec![("storage", "tape".to_owned())];
        let error = load(HEADS, &Sources { flags, ..Sources::default() }).unwrap_err();
        assert_eq!(
            error.to_string(),
            "--storage: storage must be local or tiered or bucket or replicated or memory, not \"tape\""
        );
    }

    #[test]
    fn the_usual_grpc_and_vip_ports_follow_the_usual_first_listener() {
        let binds = |text: &str| {
            let loaded = load_file(&format!("[rocketmq]\n{text}")).unwrap();
            loaded.listeners_of("rocketmq").map(|listener| listener.bind.to_string()).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(binds("bind = '0.0.0.0:9876'"), "0.0.0.0:9876 0.0.0.0:8081 0.0.0.0:9874");
        assert_eq!(load_file("").unwrap().listeners_of("rocketmq").last().unwrap().named_port, Some(9876));
        assert_eq!(binds("bind = '127.0.0.1:1'"), "127.0.0.1:1");
        assert_eq!(binds("bind = '127.0.0.1:1'\ngrpc_bind = '0.0.0.0:2'"), "127.0.0.1:1 0.0.0.0:2");
        assert_eq!([binds("grpc_bind = 'off'\nvip_bind = 'off'"), binds("bind = 'off'")], ["127.0.0.1:9876", ""]);
    }

    #[test]
    fn flags_override_the_first_listener_of_the_file() {
        let text = "\
[[kafka.listener]]
name = \"inside\"
bind = \"127.0.0.1:9092\"

[[kafka.listener]]
name = \"outside\"
bind = \"127.0.0.1:9093\"
advertise = \"broker.example:19093\"
";
        let flags = vec![("kafka.advertise", "localhost".to_owned())];
        let loaded = load(HEADS, &Sources { file: Some((Path::new("f"), text)), flags, ..Sources::default() }).unwrap();
        let [inside, outside] = loaded.listeners_of("kafka").collect::<Vec<_>>()[..] else {
            panic!("{:?}", loaded.listeners)
        };
        assert_eq!((inside.name.as_str(), inside.bind.port()), ("inside", 9092));
        assert_eq!(inside.advertise, Some(("localhost".to_owned(), None)));
        assert_eq!(outside.advertise, Some(("broker.example".to_owned(), Some(19093))));

        assert_eq!(loaded.listeners_of("amqp").count(), 1);

        let wrong = |text: &str| load_file(text).unwrap_err();
        assert_eq!(
            wrong("[[kafka.listener]]\nname = \"a\"\nbnid = \"127.0.0.1:1\"\n"),
            "polylog.toml:3: unknown setting \"kafka.listener.bnid\"; did you mean \"kafka.listener.bind\"?"
        );
        assert_eq!(wrong("[[kafka.listener]]\nname = \"a\"\n"), "polylog.toml:2: [[kafka.listener]] needs \"bind\"");
        let listener = |line: &str| wrong(&format!("[[kafka.listener]]\nname = 'a'\nbind = '127.0.0.1:1'\n{line}"));
        assert!(listener("admit_any_certificate = true").ends_with("needs \"tls_client_ca\""));
        assert!(listener("trust_proxy_certificates = true").ends_with("needs \"proxy_protocol_from\""));
        assert!(listener("proxy_protocol_from = '10.0.0.7, lb'").ends_with("10.1.0.0/16\", not \"lb\""));
        let twice = "[[kafka.listener]]\nname = \"a\"\nbind = \"127.0.0.1:1\"\n".repeat(2);
        assert_eq!(wrong(&twice), "polylog.toml:5: two listeners are called \"a\"");
        let both = "[kafka]\nbind = \"127.0.0.1:1\"\n[[kafka.listener]]\nname = \"a\"\nbind = \"127.0.0.1:1\"\n";
        assert_eq!(
            wrong(both),
            "polylog.toml:2: kafka.bind conflicts with [[kafka.listener]]: set bind in the first listener"
        );
    }

    #[test]
    fn amqp_is_served_unless_it_is_switched_off_and_must_be_if_somebody_asked_for_it() {
        let listeners = |text: &str, flags: &[(&'static str, &str)]| {
            let flags = flags.iter().map(|(name, text)| (*name, (*text).to_owned())).collect();
            let loaded =
                load(HEADS, &Sources { file: Some((Path::new("f"), text)), flags, ..Sources::default() }).unwrap();
            let shown = |listener: Listener| (listener.name, listener.bind.port(), listener.is_wanted);
            loaded.listeners_of("amqp").cloned().map(shown).collect::<Vec<_>>()
        };
        let one = |name: &str, port, is_wanted| vec![(name.to_owned(), port, is_wanted)];
        assert_eq!(listeners("", &[]), one("default", 5672, false));
        assert_eq!(listeners("", &[("amqp.bind", "127.0.0.1:5672")]), one("default", 5672, true));
        assert_eq!(listeners("[amqp]\nbind = \"off\"\n", &[]), []);
        let file = "[[amqp.listener]]\nname = \"inside\"\nbind = \"127.0.0.1:5673\"\n";
        assert_eq!(listeners(file, &[]), one("inside", 5673, true));
        assert_eq!(listeners(file, &[("amqp.bind", "127.0.0.1:5674")]), one("inside", 5674, true));
        assert_eq!(listeners(file, &[("amqp.bind", "off")]), []);
        assert_eq!(
            load_file("[[amqp.listener]]\nadvertise = \"a\"\n").unwrap_err(),
            "polylog.toml:2: unknown setting \"amqp.listener.advertise\""
        );
    }
}
