// SPDX-License-Identifier: Apache-2.0
//! Drives rumqttc with the requests of `paho_client.py`, one JSON line each.

use rumqttc::{Client, ConnectionError, Event, LastWill, MqttOptions, Outgoing, Packet, Publish, QoS};
use serde_json::{Value, json};
use std::error::Error;
use std::sync::mpsc::{Receiver, channel};

type Outcome<T> = Result<T, Box<dyn Error>>;

struct Driver {
    client: Client,
    events: Receiver<Result<Event, ConnectionError>>,
    messages: Receiver<Publish>,
}

fn text<'a>(request: &'a Value, name: &str) -> &'a str {
    request[name].as_str().unwrap_or_default()
}

impl Driver {
    fn new(request: &Value) -> Driver {
        let port = request["port"].as_u64().unwrap_or(0) as u16;
        let mut options = MqttOptions::new(text(request, "client_id"), "127.0.0.1", port);
        options.set_clean_session(request["durable"] == false).set_max_packet_size(1 << 21, 1 << 21);
        if request["will"] != "" {
            options.set_last_will(LastWill::new(text(request, "will"), "gone", QoS::AtLeastOnce, false));
        }
        if request["password"] != "" {
            options.set_credentials("guest", text(request, "password"));
        }
        let (client, mut connection) = Client::new(options, 10);
        let (event_sender, events) = channel();
        let (message_sender, messages) = channel();
        // The iterator would reconnect after an error.
        std::thread::spawn(move || {
            connection.iter().all(|event| match event {
                Ok(Event::Incoming(Packet::Publish(publish))) => message_sender.send(publish).is_ok(),
                event => event.is_ok() & event_sender.send(event).is_ok(),
            })
        });
        Driver { client, events, messages }
    }

    /// Waits for the event that completes the current request.
    fn completion(&self) -> Outcome<Value> {
        loop {
            match self.events.recv()? {
                Err(ConnectionError::ConnectionRefused(code)) => return Ok(json!({"error": "", "code": code as u8})),
                Err(error) => return Err(error.into()),
                Ok(Event::Incoming(Packet::ConnAck(ack))) => return Ok(json!({"present": ack.session_present})),
                Ok(Event::Incoming(Packet::PubRec(_) | Packet::PubRel(_) | Packet::PingResp)) => {}
                Ok(Event::Incoming(_) | Event::Outgoing(Outgoing::Publish(0))) => return Ok(json!({})),
                Ok(Event::Outgoing(_)) => {}
            }
        }
    }

    fn handle(&self, request: &Value) -> Outcome<Value> {
        let topic = text(request, "topic");
        let qos = rumqttc::qos(request["qos"].as_u64().unwrap_or(0) as u8)?;
        match text(request, "do") {
            "connect" => {}
            "subscribe" => self.client.subscribe(topic, qos)?,
            "unsubscribe" => self.client.unsubscribe(topic)?,
            "publish" => self.client.publish(topic, qos, request["retain"] == true, text(request, "payload"))?,
            "receive" => {
                let Publish { topic, payload, qos, retain, .. } = self.messages.recv()?;
                let payload = str::from_utf8(&payload)?;
                return Ok(json!({"topic": topic, "payload": payload, "qos": qos as u8, "retain": retain}));
            }
            _ => {
                if self.client.disconnect().is_ok() {
                    self.events.iter().for_each(drop);
                }
                return Ok(json!({}));
            }
        }
        self.completion()
    }
}

fn main() -> Outcome<()> {
    let mut driver = None;
    for line in std::io::stdin().lines() {
        let request: Value = serde_json::from_str(&line?)?;
        if request["do"] == "connect" {
            driver = Some(Driver::new(&request));
        }
        let answer = driver.as_ref().ok_or("no connection")?.handle(&request);
        println!("{}", answer.unwrap_or_else(|error| json!({"error": error.to_string(), "code": 0})));
    }
    Ok(())
}
