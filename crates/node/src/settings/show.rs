// SPDX-License-Identifier: Apache-2.0
//! `polylog settings` prints all settings as a table or as JSON.

use super::{Loaded, Settings};
use contract::settings::Declaration;
use serde::Serialize;
use std::fmt::Write;

/// Formats each setting as one table row with its description underneath.
pub fn table(loaded: &Loaded) -> String {
    let rows: Vec<[String; 4]> = shown(loaded)
        .map(|setting| {
            let value = &loaded.values.0[setting.name];
            let source = &loaded.sources[setting.name];
            let mut value_text = quoted(&setting.kind.write(value));
            if *source != super::Source::Default {
                let _ = write!(value_text, " ({source}; default {})", quoted(setting.default));
            }
            let flag =
                setting.flag.map_or(String::new(), |(flag, value)| format!("--{flag} {value}").trim_end().to_owned());
            [setting.name.to_owned(), value_text, setting.kind.range(), flag]
        })
        .collect();
    let headings = ["SETTING", "VALUE", "ALLOWED", "FLAG"].map(str::to_owned);
    let lengths = |column: usize| rows.iter().chain([&headings]).map(move |row| row[column].chars().count());
    // A long list of values shifts only its own row.
    let value_width = lengths(1).filter(|length| *length <= 48).max();
    let widths = [lengths(0).max(), value_width, lengths(2).max()].map(Option::unwrap_or_default);
    let mut text = String::new();
    let mut line = |row: &[String; 4], meaning: &str| {
        let [name, value, allowed, flag] = row;
        let [first, second, third] = widths;
        let details = format!("{name:first$}  {value:second$}  {allowed:third$}  {flag}");
        let _ = writeln!(text, "{}", details.trim_end());
        if !meaning.is_empty() {
            let _ = writeln!(text, "    {meaning}");
        }
    };
    line(&headings, "");
    for (row, setting) in rows.iter().zip(shown(loaded)) {
        line(row, format!("{}\n    [{}] {}", setting.meaning, setting.scope.name(), setting.scope_remark).trim_end());
    }
    text.push_str(
        "\nPrecedence, highest first: flags, environment, file (--config FILE.toml), central, defaults.\nThis list \
         lacks the central values of the settings marked [live] or [restart]; see `polylog settings show`.\nThe \
         environment variable for kafka.default_partitions is POLYLOG_KAFKA_DEFAULT_PARTITIONS.\n\
         Declare further listeners in the \
         file as [[PROTOCOL.listener]], with name, bind and, where supported, advertise.\ntls_certificate and tls_key \
         (PEM files) turn on TLS. tls_client_ca requires client certificates.\ntls_client_crl names their \
         revocation lists, and principal_mapping_rules maps them to users as Kafka does.\n\
         namespace sets the vhost of \
         clients that name none, and require_login = true refuses clients without credentials.\n\
         admit_any_certificate = true admits a valid certificate whose name is no user.\nproxy_protocol_from lists the \
         proxies that send a PROXY header, and trust_proxy_certificates = true accepts the certificates that they \
         report.\n",
    );
    text
}

/// Leaves out the example protocol, so that debug and release builds show the same list.
pub(super) fn shown(loaded: &Loaded) -> impl Iterator<Item = &'static Declaration> {
    let protocols = loaded.heads.protocols().filter(|protocol| !protocol.is_example);
    Settings::LIST.iter().chain(protocols.flat_map(|protocol| protocol.settings)).chain(loaded.heads.service_settings())
}

fn quoted(text: &str) -> String {
    if text.is_empty() { "\"\"".to_owned() } else { text.to_owned() }
}

#[derive(Serialize)]
struct Row {
    name: &'static str,
    unit: &'static str,
    default: &'static str,
    value: String,
    source: String,
    scope: &'static str,
    scope_remark: &'static str,
    allowed: String,
    flag: Option<String>,
    env: String,
    meaning: &'static str,
}

/// Formats the settings as a JSON array.
///
/// # Errors
/// Serialization errors, which plain strings never cause.
pub fn json(loaded: &Loaded) -> Result<String, serde_json::Error> {
    let rows: Vec<Row> = shown(loaded)
        .map(|setting| {
            let value = &loaded.values.0[setting.name];
            let source = &loaded.sources[setting.name];
            Row {
                name: setting.name,
                unit: setting.kind.unit(),
                default: setting.default,
                value: setting.kind.write(value),
                source: source.to_string(),
                scope: setting.scope.name(),
                scope_remark: setting.scope_remark,
                allowed: setting.kind.range(),
                flag: setting.flag.map(|(flag, _)| format!("--{flag}")),
                env: setting.env(),
                meaning: setting.meaning,
            }
        })
        .collect();
    serde_json::to_string_pretty(&rows)
}
