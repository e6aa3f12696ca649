// SPDX-License-Identifier: Apache-2.0
//! Connects over TLS, logs in, and prints the first records of a topic.

use kafka_client::fetcher::{Fetcher, Visit};
use kafka_client::{Client, ClientError, Config, Sasl, Tls, tls};
use std::time::Duration;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let config = Config {
        tls: Some(Tls::new(tls::system_roots()?, None)?),
        sasl: Some(Sasl::ScramSha512 { user: "ann".into(), password: "secret".into() }),
        ..Config::new("example")
    };
    let mut client = Client::connect("broker.example:9093", config)?;
    let mut fetcher = Fetcher::new(client.topic("orders")?, [(0, 0)]);
    for fetched in fetcher.poll(&mut client, Duration::from_secs(1), &mut |reset| eprintln!("{reset}"))? {
        fetcher.walk::<ClientError>(&fetched, |offset, record| {
            println!("{offset}: {:?}", record.value);
            Ok(Visit::Taken)
        })?;
    }
    Ok(())
}
