// SPDX-License-Identifier: Apache-2.0
//! The node's own settings. Each head declares its settings itself.
//!
//! Must not know: how values are parsed, or which source wins.

use super::mode::StorageMode;
use contract::settings::{DAY, EXPIRES_DATA, GIB, GUARDS_ACCESS, Kind, MIB, OWN_ADDRESS, SECOND, TIB};
use ops::metrics::bucket::Prices;
use std::net::SocketAddr;
use std::path::PathBuf;

const OPENS_LOG: &str = "A node needs this to open the log, which holds the central values.";
const JOINS_CLUSTER: &str = "A node needs this to join its cluster, before it knows the central values.";
const STORAGE_TASK: &str = "The storage takes this when it opens, before the node knows the central values.";
const OWN_FILE: &str = "Names a file or a program that the node trusts, so only the machine's operator may choose.";
const OWN_MACHINE: &str = "Depends on the machine, whose memory, disk and processors a node divides at its start.";
const ONE_START: &str = "An operator decides this for one start of one node.";
const SQL_WORKER: &str = "Protects the machine from its SQL worker, which takes its limits when it starts.";

contract::declare_settings! {
    pub struct Settings;

    #[scope(Local, OPENS_LOG)]
    data_dir: PathBuf = "data_dir", Kind::Path, "./polylog-data", Some(("data-dir", "DIR")),
        "Directory for all persistent data. With storage = bucket, only for scratch files, charts and the operator \
         token.";
    #[scope(Local, OPENS_LOG)]
    storage: StorageMode = "storage", Kind::Choice(StorageMode::NAMES), "local",
        Some(("storage", "MODE")),
        "Storage backend. local = files in data_dir, by default synced before each acknowledgement; tiered = the \
         same, with old segments and a backup in bucket.url; bucket = objects in bucket.url, shared by any number of \
         nodes; replicated = the disks of cluster.peers, and the default with that setting; \
         memory = all data is lost on exit.";
    #[scope(Local, OPENS_LOG)]
    shards: Option<u64> = "shards", Kind::CountOrAuto { min: 1, max: 1024 }, "auto", Some(("shards", "N")),
        "Number of shards, each with its own write-ahead log. A larger number grows a data directory, and `polylog \
         shard add` grows a cluster. \
         auto = 1, or 4 in a cluster. Records that a binding moves between shards are written once more.";
    #[scope(Local, GUARDS_ACCESS)]
    ephemeral: bool = "ephemeral", Kind::Switch, "false", Some(("ephemeral", "")),
        "Run a throw-away broker for tests: all data is lost on exit. In a container without admin.user, every client \
         is an administrator and needs no credentials.";
    #[scope(Local, GUARDS_ACCESS)]
    container: bool = "container", Kind::Switch, "false", None,
        "Set by the image. A new single node generates an administrator in place of guest, loopback does not admit \
         guest, and clients of a published port are told 127.0.0.1 unless the listener has an advertised address.";
    #[scope(Local, GUARDS_ACCESS)]
    insecure_allow_anonymous: bool = "insecure_allow_anonymous",
        Kind::Switch, "false", Some(("insecure-allow-anonymous", "")),
        "Let clients on other machines act without credentials, as the user ANONYMOUS.";
    #[scope(Local, GUARDS_ACCESS)]
    insecure_allow_remote_guest: bool = "insecure_allow_remote_guest", Kind::Switch, "false", None,
        "Allow the user guest, whose initial password is public, to log in from other machines.";

    #[scope(Local, "Must work when a central value does harm.")]
    ignore_central_settings: bool = "ignore_central_settings",
        Kind::Switch, "false", Some(("ignore-central-settings", "")),
        "Start without the central settings. Administrators can still change them, to mend a harmful value.";

    #[scope(Local, GUARDS_ACCESS)]
    admin_user: String = "admin.user", Kind::Text, "", None,
        "The first administrator of a new data directory, in place of guest. The password comes from \
         admin.password_file or POLYLOG_ADMIN_PASSWORD.";
    #[scope(Local, OWN_FILE)]
    admin_password_file: String = "admin.password_file", Kind::Text, "", None,
        "File that holds the password of admin.user.";
    #[scope(Local, GUARDS_ACCESS)]
    auth_require_login: bool = "auth.require_login", Kind::Switch, "false", None,
        "Refuse clients without credentials on every listener, even on loopback.";
    #[scope(Live)]
    auth_failure_delay_ms: u64 = "auth.failure_delay_ms", Kind::Time { min_ms: 0, max_ms: 5 * SECOND }, "250ms", None,
        "The node answers every failed login this long after the attempt.";
    #[scope(Local, GUARDS_ACCESS)]
    auth_upgrade_mosquitto_hashes: bool = "auth.upgrade_mosquitto_hashes", Kind::Switch, "false", None,
        "The first login replaces a hash from Mosquitto's password file by Argon2 and SCRAM verifiers. After each \
         restart, such a login then takes tens of milliseconds of processor time.";
    #[scope(Local, OWN_FILE)]
    auth_key_file: String = "auth.key_file", Kind::Text, "", None,
        "File of the master key that protects access keys and tokens. Created on first use. Empty = master.key in \
         data_dir. With storage = bucket, every node needs a copy of the file, and empty = a key in the bucket.";
    #[scope(Local, GUARDS_ACCESS)]
    auth_http_url: String = "auth.http_url", Kind::Text, "", None,
        "Address of the service that judges the password of a name without a local user, and states its rights.";
    #[scope(Local, GUARDS_ACCESS)]
    auth_http_format: String = "auth.http_format", Kind::Choice(&["json", "form"]), "json", None,
        "The body of a request to auth.http_url: json as EMQX sends it, or a form as RabbitMQ sends it.";
    #[scope(Local, GUARDS_ACCESS)]
    auth_http_timeout_ms: u64 = "auth.http_timeout_ms", Kind::Time { min_ms: 10, max_ms: 60 * SECOND }, "5s", None,
        "A login is refused if auth.http_url takes longer.";
    #[scope(Local, GUARDS_ACCESS)]
    auth_http_cache_ms: u64 = "auth.http_cache_ms", Kind::Time { min_ms: SECOND, max_ms: 86_400 * SECOND }, "5m", None,
        "How long an accepted login holds before the node asks auth.http_url again. Without an answer, an open \
         connection ends after twice this time.";
    #[scope(Local, OWN_FILE)]
    encryption_key_file: String = "encryption.key_file", Kind::Text, "", Some(("encryption-key-file", "FILE")),
        "File with the key that encrypts all stored data: 32 bytes in base64. Further lines hold older keys. Only a \
         new data directory or bucket can choose encryption. Empty = no encryption.";
    #[scope(Local, OWN_FILE)]
    encryption_key_command: String = "encryption.key_command", Kind::Text, "", None,
        "Shell command that prints the keys, in place of encryption.key_file. Runs at each start and rotation.";
    #[scope(Local, GUARDS_ACCESS)]
    encryption_allow_clear_tables: bool = "encryption.allow_clear_tables", Kind::Switch, "false", None,
        "Lets users of an encrypted broker keep topics as Iceberg tables, whose files are not encrypted.";
    #[scope(Local, GUARDS_ACCESS)]
    oauth_jwks: String = "oauth.jwks", Kind::Text, "", None,
        "File or https address of the keys that sign bearer tokens. Empty = discovery through oauth.issuer.";
    #[scope(Local, OWN_FILE)]
    oauth_ca_file: String = "oauth.ca_file", Kind::Text, "", None,
        "PEM file of the authorities that may certify the identity provider. Empty = the public authorities.";
    #[scope(Local, GUARDS_ACCESS)]
    oauth_issuer: String = "oauth.issuer", Kind::Text, "", None,
        "The address of the OpenID Connect provider, exactly as in the iss claim of its tokens.";
    #[scope(Local, GUARDS_ACCESS)]
    oauth_audience: String = "oauth.audience", Kind::Text, "", None, "The aud claim that a bearer token must have.";
    #[scope(Local, GUARDS_ACCESS)]
    oauth_user_claim: String = "oauth.user_claim", Kind::Text, "sub", None,
        "The claim that names the user, who becomes oidc:NAME. Of several claims with commas between them, the first \
         that a token has.";
    #[scope(Local, GUARDS_ACCESS)]
    oauth_scope_prefix: String = "oauth.scope_prefix", Kind::Text, "", None,
        "Only scopes with this prefix give rights. Empty = oauth.audience and a dot.";
    #[scope(Local, GUARDS_ACCESS)]
    oauth_role_claims: String = "oauth.role_claims", Kind::Text, "roles,realm_access.roles", None,
        "The claims that list a user's roles or groups, with commas between them.";
    #[scope(Local, GUARDS_ACCESS)]
    oauth_role_mapping: String = "oauth.role_mapping", Kind::Text, "", None,
        "Gives the values of oauth.role_claims their roles or scopes, such as: sre = operator; shop = developer@shop. \
         Empty = the values count as scopes.";
    #[scope(Local, GUARDS_ACCESS)]
    oauth_client_id: String = "oauth.client_id", Kind::Text, "", None,
        "The console's client at the provider. Turns on single sign-on and `polylog login`.";
    #[scope(Local, OWN_FILE)]
    oauth_client_secret_file: String = "oauth.client_secret_file", Kind::Text, "", None,
        "File that holds the secret of oauth.client_id. Empty = a public client.";
    #[scope(Local, GUARDS_ACCESS)]
    oauth_scopes: String = "oauth.scopes", Kind::Text, "openid profile email", None,
        "The scopes that single sign-on asks for. Many providers need offline_access for a refresh token.";

    #[scope(Local, OPENS_LOG)]
    bucket_url: String = "bucket.url", Kind::Text, "", Some(("bucket", "URL")),
        "The bucket of tiered and bucket storage: s3://NAME or s3://NAME/PREFIX. Credentials come from the AWS_ \
         variables or the machine's role.";
    #[scope(Local, OPENS_LOG)]
    bucket_endpoint: String = "bucket.endpoint", Kind::Text, "", Some(("bucket-endpoint", "URL")),
        "Address of an S3-compatible store. Empty = AWS_ENDPOINT_URL, or else Amazon S3.";
    #[scope(Local, OPENS_LOG)]
    bucket_region: String = "bucket.region", Kind::Text, "", None,
        "The bucket's region. Empty = AWS_REGION, or else us-east-1.";
    #[scope(Local, OPENS_LOG)]
    bucket_log_url: String = "bucket.log_url", Kind::Text, "", Some(("log-url", "URLS")),
        "One or three fast stores for the log of a cluster, with commas between them. Each is s3://NAME/PREFIX, \
         optionally with ?endpoint=URL&region=NAME&credentials=NAME. Empty = the log stays in bucket.url.";
    #[scope(Local, STORAGE_TASK)]
    bucket_log_age_max_ms: u64 = "bucket.log_age_max_ms", Kind::Time { min_ms: SECOND, max_ms: 3_600 * SECOND }, "10s",
        None,
        "A shard copies its log from the log stores to bucket.url at this age, which bounds what their loss can take.";
    #[scope(Local, STORAGE_TASK)]
    bucket_put_rate_max: Option<u64> = "bucket.put_rate_max", Kind::CountOrAuto { min: 0, max: 10_000 }, "auto", None,
        "Log puts a second for each shard. A lower rate costs less and acknowledges later. 0 = no limit. auto = 10 \
         in a public cloud without log stores, otherwise no limit.";
    #[scope(Local, STORAGE_TASK)]
    bucket_added_latency_ms: u64 = "bucket.added_latency_ms", Kind::Time { min_ms: 0, max_ms: SECOND }, "0", None,
        "Delay added to each request to bucket.url, to measure against a nearby store as against a distant one.";
    #[scope(Local, STORAGE_TASK)]
    bucket_price_puts_cents: u64 = "bucket.price_puts_cents", Kind::Count { min: 0, max: 1_000_000_000 }, "500", None,
        "Price of a million puts or lists, for the cost estimate. The default prices are those of S3 Standard.";
    #[scope(Local, STORAGE_TASK)]
    bucket_price_gets_cents: u64 = "bucket.price_gets_cents", Kind::Count { min: 0, max: 1_000_000_000 }, "40", None,
        "Price of a million gets, for the cost estimate.";
    #[scope(Local, STORAGE_TASK)]
    bucket_price_storage_cents: u64 = "bucket.price_storage_cents",
        Kind::Count { min: 0, max: 1_000_000_000 }, "2355", None,
        "Price of one TiB for a month, for the cost estimate.";

    #[scope(Local, "The node writes there with its own credentials, so only the machine's operator may choose.")]
    tables_url: String = "tables.url", Kind::Text, "", None,
        "Where topics are kept as Iceberg tables: a folder, or s3://NAME/PREFIX outside bucket.url, with the endpoint, \
         region and credentials of that bucket. Empty = the folder tables in data_dir, or in the bucket of \
         replicated storage.";

    #[scope(Live, "A lower limit closes no connection that has logged in.")]
    connections_max: Option<u64> = "connections.max", Kind::CountOrAuto { min: 1, max: 10_000_000 }, "auto", None,
        "Open connections of all protocols, capped by the open-file limit. At the limit the node evicts a connection \
         without a login, or refuses the login. auto = one for each 6KiB of memory.session_bytes_max.";
    #[scope(Live, "A lower limit closes no connection that has logged in.")]
    connections_per_address_max: Option<u64> = "connections.per_address_max",
        Kind::CountOrAuto { min: 1, max: 10_000_000 }, "auto", None,
        "Open connections from one address or IPv6 /64, enforced like connections.max. auto = connections.max.";
    #[scope(Live)]
    connections_request_ms_max: u64 = "connections.request_ms_max", Kind::Time { min_ms: 10, max_ms: DAY }, "5m", None,
        "The node disconnects a client whose request takes longer to arrive. Before the login, at most 30s applies.";
    #[scope(Live)]
    connections_write_stall_ms: u64 = "connections.write_stall_ms", Kind::Time { min_ms: 10, max_ms: DAY }, "1m", None,
        "The node disconnects a client that reads none of its pending output for this long.";

    #[scope(Local, OWN_ADDRESS)]
    http_bind: SocketAddr = "http.bind", Kind::Address, "127.0.0.1:7070", Some(("http", "ADDR")),
        "Address of the HTTP server. Only health checks and, from loopback, /metrics need no login.";
    #[scope(Local, OWN_ADDRESS)]
    http_tls_bind: Option<SocketAddr> = "http.tls_bind", Kind::AddressOrOff, "off", None,
        "A second address of the HTTP server, which speaks only HTTPS. Needs http.tls_certificate and http.tls_key.";
    #[scope(Local, OWN_FILE)]
    http_tls_certificate: String = "http.tls_certificate", Kind::Text, "", None,
        "PEM file of the certificate for http.tls_bind, followed by any intermediates.";
    #[scope(Local, OWN_FILE)]
    http_tls_key: String = "http.tls_key", Kind::Text, "", None, "PEM file of the key of http.tls_certificate.";
    #[scope(Local, OWN_FILE)]
    http_tls_client_ca: String = "http.tls_client_ca", Kind::Text, "", None,
        "PEM file of authorities. If set, a client of http.tls_bind needs a certificate from one of them, and a login.";
    #[scope(Local, OWN_FILE)]
    http_tls_client_crl: String = "http.tls_client_crl", Kind::Text, "", None,
        "File with the revocation lists of the authorities in http.tls_client_ca.";
    #[scope(Local, GUARDS_ACCESS)]
    http_principal_mapping_rules: String = "http.principal_mapping_rules", Kind::Text, "", None,
        "Maps a client certificate of http.tls_bind to a user, as Kafka's ssl.principal.mapping.rules does. The \
         certificate then needs no further login.";
    #[scope(Local, GUARDS_ACCESS)]
    http_public_url: String = "http.public_url", Kind::Text, "", None,
        "The origin at which browsers reach the console through a reverse proxy, such as https://mq.example.com.";
    #[scope(Local, GUARDS_ACCESS)]
    http_proxy_protocol_from: String = "http.proxy_protocol_from", Kind::Text, "", None,
        "Addresses and ranges, with commas between them, whose HTTP connections must begin with a PROXY header.";

    #[scope(Live)]
    console_clusters: String = "console.clusters", Kind::Text, "", None,
        "Consoles of other clusters for the switcher and the overview, as NAME=URL with commas between them.";

    #[scope(Local, SQL_WORKER)]
    sql_enabled: bool = "sql.enabled", Kind::Switch, "true", None,
        "Run the SQL worker, if its program exists. Workers on other machines need no worker here.";
    #[scope(Local, OWN_FILE)]
    sql_program: String = "sql.program", Kind::Text, "", None,
        "Path of the SQL worker's program. Empty = polylog-sql beside the broker's binary.";
    #[scope(Local, OWN_ADDRESS)]
    sql_bind: Option<SocketAddr> = "sql.bind", Kind::AddressOrOff, "127.0.0.1:5439", Some(("sql", "ADDR")),
        "Address for PostgreSQL clients, such as psql. With port 0 in http.bind, the default is a free port too.";
    #[scope(Local, OWN_FILE)]
    sql_tls_certificate: String = "sql.tls_certificate", Kind::Text, "", None,
        "PEM file of the certificate for sql.bind. With a certificate, clients on other machines must use TLS.";
    #[scope(Local, OWN_FILE)]
    sql_tls_key: String = "sql.tls_key", Kind::Text, "", None, "PEM file of the key of sql.tls_certificate.";
    #[scope(Local, SQL_WORKER)]
    sql_memory_bytes_max: u64 = "sql.memory_bytes_max", Kind::Size { min: 64 * MIB, max: TIB }, "4GiB", None,
        "Memory of all SQL sessions and jobs, beside memory.bytes_max. At the limit, the largest session ends.";
    #[scope(Local, SQL_WORKER)]
    sql_child_memory_bytes_max: u64 = "sql.child_memory_bytes_max",
        Kind::Size { min: 64 * MIB, max: TIB }, "1GiB", None,
        "Memory of one SQL session or job, which ends at the limit. Sorts and joins spill to disk at half the limit.";
    #[scope(Local, SQL_WORKER)]
    sql_spill_bytes_max: u64 = "sql.spill_bytes_max", Kind::Size { min: 0, max: 1024 * TIB }, "10GiB", None,
        "Disk space for the spill files of one SQL session. At the limit, the query fails.";
    #[scope(Local, SQL_WORKER)]
    sql_query_ms_max: u64 = "sql.query_ms_max", Kind::Time { min_ms: 100, max_ms: 7 * DAY }, "5m", None,
        "The worker cancels a query that runs for this long.";
    #[scope(Local, SQL_WORKER)]
    sql_sessions_max: u64 = "sql.sessions_max", Kind::Count { min: 1, max: 10_000 }, "16", None,
        "Open SQL sessions on this node. Each query over HTTP is one session. Further sessions are refused.";
    #[scope(Local, SQL_WORKER)]
    sql_jobs_max: u64 = "sql.jobs_max", Kind::Count { min: 0, max: 10_000 }, "80", None,
        "SQL jobs on this node. Further jobs wait for another worker.";

    #[scope(Local, JOINS_CLUSTER)]
    node_id: Option<u64> = "node.id", Kind::CountOrAuto { min: 0, max: 65_535 }, "auto", Some(("node-id", "N")),
        "This node's id in a cluster. auto = the id that this host and data_dir had before, or the lowest free id.";
    #[scope(Local, JOINS_CLUSTER)]
    node_zone: String = "node.zone", Kind::Text, "", Some(("zone", "NAME")),
        "This node's zone in a cluster. Shards spread over zones, and Kafka clients see the zone as the rack.";
    #[scope(Local, JOINS_CLUSTER)]
    node_pool: String = "node.pool", Kind::Text, "", None,
        "This node takes only the shards of this pool, and those of pools without a node. Empty = the default pool.";
    #[scope(Local, JOINS_CLUSTER)]
    node_capacity: u64 = "node.capacity", Kind::Count { min: 1, max: 10_000 }, "100", None,
        "This machine's size in percent of a standard node. Twice the capacity gets twice the load.";
    #[scope(Local, JOINS_CLUSTER)]
    cluster_name: String = "cluster.name", Kind::Text, "", None,
        "The first node stores this name in the bucket, and only nodes with the same name can join.";
    #[scope(Live)]
    cluster_display_name: String = "cluster.display_name", Kind::Text, "", None,
        "The name in the console, in notifications and in metrics. Empty = cluster.name, or else the cluster's id.";
    #[scope(Local, JOINS_CLUSTER)]
    cluster_peers: String = "cluster.peers", Kind::Text, "", Some(("peers", "HOSTS")),
        "The three or five machines that replicate the data, each as host or host:port, with commas between them. \
         cluster.bind then defaults to their port on all addresses, usually 7071.";
    #[scope(Local, OWN_FILE)]
    cluster_join_token_file: String = "cluster.join_token_file", Kind::Text, "", Some(("join-token-file", "FILE")),
        "File with the secret that the nodes of cluster.peers share. Whoever has it can read and change all data.";
    #[scope(Local, OWN_ADDRESS)]
    cluster_bind: SocketAddr = "cluster.bind", Kind::Address, "127.0.0.1:0", Some(("cluster", "ADDR")),
        "Address at which the other nodes connect, always with mutual TLS. Without --peers, the default serves only \
         nodes on this machine.";
    #[scope(Local, OWN_ADDRESS)]
    cluster_advertise: String = "cluster.advertise", Kind::Host, "", None,
        "Host or host:port under which other nodes reach cluster.bind. Empty = the bound address, or for a wildcard \
         this machine's address on its default route.";
    #[scope(Local, ONE_START)]
    upgrade_act_as_previous: bool = "upgrade.act_as_previous", Kind::Switch, "false", None,
        "Speak the previous link version, and create and accept only the previous stored format. For rehearsing an \
         upgrade with one binary.";
    #[scope(Local, JOINS_CLUSTER)]
    cluster_dead_after_ms: u64 = "cluster.dead_after_ms",
        Kind::Time { min_ms: 2 * SECOND, max_ms: 300 * SECOND }, "2s", None,
        "This node takes the shards of a node that neither beats nor writes to the bucket for this long. A crashed \
         process with a closed port is dead after 1s.";
    #[scope(Local, JOINS_CLUSTER)]
    cluster_balance_traffic: bool = "cluster.balance_traffic", Kind::Switch, "true", None,
        "Place busy shards by their traffic. false = by their number. Give all nodes the same value.";
    #[scope(Local, JOINS_CLUSTER)]
    cluster_balance_window_ms: u64 = "cluster.balance_window_ms",
        Kind::Time { min_ms: 2 * SECOND, max_ms: DAY }, "5m", None,
        "The load of a shard is its average over this time, and an imbalance must last as long to cause a move.";
    #[scope(Local, JOINS_CLUSTER)]
    cluster_balance_delay_ms: u64 = "cluster.balance_delay_ms", Kind::Time { min_ms: 0, max_ms: DAY }, "3s", None,
        "Running nodes hand shards to this node only this long after its start. After losing a shard or the bucket, \
         this node waits ten times as long.";

    #[scope(Live)]
    metrics_group_lag_series_max: u64 = "metrics.group_lag_series_max",
        Kind::Count { min: 0, max: 100_000 }, "1000", None,
        "Maximum series of each metric about topics, partitions, queues or groups. Further ones are only counted.";

    #[scope(Restart, "A lower limit erases entries, which a login alone must not be able to do.")]
    audit_bytes_max: u64 = "audit.bytes_max", Kind::Size { min: MIB, max: TIB }, "256MiB", None,
        "Storage for the audit log. Beyond the limit, and after 400 days, the oldest entries go.";
    #[scope(Live)]
    trace: bool = "trace.enabled", Kind::Switch, "true", None,
        "Record who published and who got the records of every topic, and allow traces of queues and connections.";
    #[scope(Restart, "A node gives this limit to the trace's topic when the node starts.")]
    trace_bytes_max: u64 = "trace.bytes_max", Kind::Size { min: MIB, max: TIB }, "256MiB", None,
        "Storage for the trace. Beyond the limit, and after a day, the oldest steps go.";

    #[scope(Restart, "A node sizes its history when it loads the saved charts.")]
    history_bytes_max: u64 = "history.bytes_max", Kind::Size { min: MIB, max: GIB }, "32MiB", None,
        "Memory for the history behind charts and rates. At the limit, the quietest objects lose their history.";

    #[scope(Live)]
    alerts_interval_ms: u64 = "alerts.interval_ms", Kind::Time { min_ms: 100, max_ms: 300 * SECOND }, "10s", None,
        "Interval between evaluations of the alert rules. A notification waits one interval for further alerts.";
    #[scope(Local, GUARDS_ACCESS)]
    egress_allow: String = "egress.allow", Kind::Text, "", None,
        "Private addresses and ranges, with commas between them, that alerts and webhooks may reach.";
    #[scope(Local, OWN_FILE)]
    egress_ca_file: String = "egress.ca_file", Kind::Text, "", None,
        "A PEM file with certificate authorities that alerts and webhooks trust beside those of the system.";

    #[scope(Live)]
    fairness: bool = "fairness", Kind::Switch, "true", None,
        "Slow a user whose surge of publishes takes throughput from lighter users.";

    #[scope(Local, OWN_MACHINE)]
    memory_bytes_max: Option<u64> = "memory.bytes_max", Kind::SizeOrAuto { min: 64 * MIB, max: TIB }, "auto", None,
        "The memory limit, which the other memory settings divide. auto = the memory of the machine or container.";
    #[scope(Local, OWN_MACHINE)]
    memory_declared_bytes_max: Option<u64> = "memory.declared_bytes_max",
        Kind::SizeOrAuto { min: MIB, max: TIB }, "auto", None,
        "Memory for topics, queues, exchanges, bindings and groups. At the limit, new objects are refused. auto = 1/4 \
         of the memory limit.";
    #[scope(Local, OWN_MACHINE)]
    memory_session_bytes_max: Option<u64> = "memory.session_bytes_max",
        Kind::SizeOrAuto { min: MIB, max: TIB }, "auto", None,
        "Memory for connections, channels, consumers, fetch sessions, parsed requests and HTTP bodies. At the limit, \
         growth is refused. auto = 1/8 of the memory limit.";
    #[scope(Local, OWN_MACHINE)]
    memory_tail_bytes_max: Option<u64> = "memory.tail_bytes_max",
        Kind::SizeOrAuto { min: 4 * MIB, max: TIB }, "auto", None,
        "Memory for records not yet spilled to segments, across all shards. Also limits the replay after a crash. \
         auto = 1/8 of the memory limit, at most 64MiB, or 256MiB with storage = bucket.";
    #[scope(Local, OWN_MACHINE)]
    memory_request_bytes_max: Option<u64> = "memory.request_bytes_max",
        Kind::SizeOrAuto { min: MIB, max: TIB }, "auto", None,
        "Memory for requests and responses, across all connections. At the limit, connections wait. auto = 1/8 of the \
         memory limit.";

    #[scope(Local, OWN_MACHINE)]
    memory_fetch_bytes_max: Option<u64> = "memory.fetch_bytes_max",
        Kind::SizeOrAuto { min: MIB, max: TIB }, "auto", None,
        "Memory for records being sent to consumers, across all connections. At the limit, fetches wait. auto = 1/8 \
         of the memory limit.";

    #[scope(Local, OWN_MACHINE)]
    memory_block_cache_bytes_max: Option<u64> = "memory.block_cache_bytes_max",
        Kind::SizeOrAuto { min: 0, max: TIB }, "auto", None,
        "Memory for verified blocks of stored records, across all shards: recent large batches, earlier reads and \
         read-ahead. Shrinks while the node is short of memory. auto = 1/16 of the memory limit, at most 256MiB.";

    #[scope(Local, OPENS_LOG)]
    wal_slot_bytes: Option<u64> = "wal.slot_bytes", Kind::SizeOrAuto { min: MIB, max: 4 * GIB }, "auto", None,
        "Size of one file of the write-ahead log. auto = a sixteenth of a shard's tail, at least 1MiB.";
    #[scope(Local, STORAGE_TASK)]
    retention_check_ms: u64 = "retention.check_ms", Kind::Time { min_ms: 10, max_ms: DAY }, "5s", None,
        "Interval between retention checks.";
    #[scope(Local, EXPIRES_DATA)]
    retention_recoverable_ms: u64 = "retention.recoverable_ms", Kind::Time { min_ms: 0, max_ms: 365 * DAY }, "1h", None,
        "An administrator can restore a deleted topic, or the records that an operator trimmed, for this long. They go \
         earlier when the disk, the memory or a quota is short. 0 = erase at once.";
    #[scope(Local, ONE_START)]
    retention_trust_clock: bool = "retention.trust_clock", Kind::Switch, "false", None,
        "Let data expire at once after a long stop. By default, a start far ahead of the stored time waits for an \
         hour, in case the clock is wrong.";
    #[scope(Local, STORAGE_TASK)]
    inventory_check_ms: u64 = "inventory.check_ms", Kind::Time { min_ms: 10, max_ms: DAY }, "1m", None,
        "Interval between checks that no needed file or object is missing. In a bucket, for each 1000 objects.";
    #[scope(Local, EXPIRES_DATA)]
    producer_expiry_ms: u64 = "producer.expiry_ms", Kind::Time { min_ms: SECOND, max_ms: 365 * DAY }, "1d", None,
        "The node forgets an idempotent producer that is idle for this long.";
    #[scope(Local, EXPIRES_DATA)]
    transactional_id_expiry_ms: u64 = "producer.transactional_id_expiry_ms",
        Kind::Time { min_ms: SECOND, max_ms: 365 * DAY }, "7d", None,
        "The node forgets a transactional id that has had no transaction for this long.";
    #[scope(Local, OWN_MACHINE)]
    producers_max: Option<u64> = "producer.producers_max", Kind::CountOrAuto { min: 1, max: 2_000_000 }, "auto", None,
        "Maximum idempotent producers tracked across all shards, counted once per partition. The longest idle are \
         evicted first. auto = as many as fit in 1/8 of the memory limit, at most 1000000.";

    #[scope(Local, OWN_MACHINE)]
    tier_local_bytes_max: Option<u64> = "tier.local_bytes_max",
        Kind::SizeOrAuto { min: 32 * MIB, max: 1024 * TIB }, "auto", None,
        "Disk space of tiered storage, including the write-ahead log. At the limit, producers slow to the bucket's \
         speed. Only an outage of the bucket lifts the limit. auto = 80% of the volume.";
    #[scope(Local, STORAGE_TASK)]
    tier_copy_age_ms_max: u64 = "tier.copy_age_max", Kind::Time { min_ms: 200, max_ms: DAY }, "5m", None,
        "How far the backup of tiered storage may lag. A backup starts twice within this time.";
    #[scope(Local, ONE_START)]
    tier_take_over: bool = "tier.take_over", Kind::Switch, "false", Some(("take-over", "")),
        "Take the bucket from a running tiered node, which then exits. For one start only.";
    #[scope(Local, ONE_START)]
    tier_take_back: bool = "tier.take_back", Kind::Switch, "false", Some(("take-back", "")),
        "Take the bucket with an outdated directory, and delete the newer data there. For one start only.";
    #[scope(Local, OWN_MACHINE)]
    tier_cache_bytes_max: Option<u64> = "tier.cache_bytes_max", Kind::SizeOrAuto { min: MIB, max: TIB }, "auto", None,
        "Memory that caches reads from the bucket. auto = 1/16 of the memory limit, at most 1GiB.";

    #[scope(Local, OWN_MACHINE)]
    net_busy_poll_us: u64 = "net.busy_poll_us", Kind::Count { min: 0, max: 100_000 }, "0", None,
        "Microseconds for which an event loop polls before it sleeps. Above 0, each loop is pinned to a processor, \
         and steady traffic keeps that processor fully busy.";
    #[scope(Local, OWN_MACHINE)]
    threads_cold_read: u64 = "threads.cold_read", Kind::Count { min: 1, max: 256 }, "2", None,
        "Threads that read stored segments.";
    #[scope(Live)]
    shutdown_drain_ms: u64 = "shutdown.drain_ms", Kind::Time { min_ms: 0, max_ms: 3 * SECOND }, "2s", None,
        "How long a stopping node waits for in-flight requests. The whole shutdown, including the checkpoint, takes \
         at most 5s.";

    #[scope(Local, "A node logs before it knows the central values, and a log collector expects one format.")]
    log_format: String = "log.format", Kind::Choice(&["text", "json"]), "text", Some(("log-format", "FORMAT")),
        "Format of the log on standard error.";
    #[scope(Live)]
    log_level: String = "log.level",
        Kind::Choice(&["error", "warn", "info", "debug", "trace"]), "info", Some(("log-level", "LEVEL")),
        "Minimum severity to log.";
}

impl Settings {
    /// The options of the bucket's client.
    pub fn store_options(&self) -> s3::Options {
        s3::Options {
            url: self.bucket_url.clone(),
            log_url: self.bucket_log_url.clone(),
            endpoint: self.bucket_endpoint.clone(),
            region: self.bucket_region.clone(),
            cluster_name: self.cluster_name.clone(),
            put_rate_max: self.bucket_put_rate_max,
            added_latency_ms: self.bucket_added_latency_ms,
            prices: Prices {
                million_puts_cents: self.bucket_price_puts_cents,
                million_gets_cents: self.bucket_price_gets_cents,
                tib_month_cents: self.bucket_price_storage_cents,
            },
        }
    }

    /// Opens the bucket at `url` with the node's endpoint and credentials, but without its log stores.
    ///
    /// # Errors
    /// The text names the wrong setting or variable.
    pub fn open_plain_bucket(&self, url: &str) -> Result<s3::Store, String> {
        s3::Store::open(&s3::Options { url: url.to_owned(), log_url: String::new(), ..self.store_options() })
    }
}
