// SPDX-License-Identifier: Apache-2.0
//! A client's codec between packets and lines of text. It shares no code with the head's codec.
//!
//! ```text
//! connect id=a [keep] [alive=S] [name=USER] [password=P]
//!         [will=TOPIC:PAYLOAD] [will-qos=N] [will-retain] [will.PROPERTY=VALUE]
//! publish TOPIC PAYLOAD [qos=N id=N] [dup] [retain]    puback|pubrec|pubrel|pubcomp ID [CODE]
//! subscribe ID FILTER:OPTIONS ...                      unsubscribe ID FILTER ...
//! disconnect|auth [CODE]                               pingreq                 raw HEX ...
//! ```
//! `keep` clears Clean Start, and `durable` also sets an expiry interval. `PROPERTY=VALUE` adds a property in MQTT 5.
//! Codes and options are hexadecimal. In a string, `-` is empty, `%FF` is a byte, and `ab^3` is `ababab`.

/// Name, id, and the width of a number. Width 0 is a string, and width 3 is a variable byte integer.
const PROPERTIES: [(&str, u8, usize); 20] = [
    ("format", 0x01, 1),
    ("expiry", 0x02, 4),
    ("type", 0x03, 0),
    ("response", 0x08, 0),
    ("correlation", 0x09, 0),
    ("subscription", 0x0b, 3),
    ("session-expiry", 0x11, 4),
    ("assigned", 0x12, 0),
    ("server-alive", 0x13, 2),
    ("method", 0x15, 0),
    ("data", 0x16, 0),
    ("problems", 0x17, 1),
    ("delay", 0x18, 4),
    ("responses", 0x19, 1),
    ("reason", 0x1f, 0),
    ("receive-max", 0x21, 2),
    ("alias-max", 0x22, 2),
    ("alias", 0x23, 2),
    ("user", 0x26, 0),
    ("size-max", 0x27, 4),
];
const ACKS: [(&str, u8); 4] = [("puback", 0x40), ("pubrec", 0x50), ("pubrel", 0x62), ("pubcomp", 0x70)];

fn hex(word: &str) -> u8 {
    u8::from_str_radix(word, 16).unwrap()
}

fn bytes(word: &str) -> Vec<u8> {
    if let Some((part, count)) = word.split_once('^') {
        return bytes(part).repeat(count.parse().unwrap());
    }
    let mut parts = word.split('%');
    let first = parts.next().filter(|_| word != "-").unwrap_or_default().bytes();
    first.chain(parts.flat_map(|part| [hex(&part[..2])].into_iter().chain(part[2..].bytes()))).collect()
}

fn string(word: &str) -> Vec<u8> {
    let bytes = bytes(word);
    [&u16::try_from(bytes.len()).unwrap().to_be_bytes()[..], &bytes].concat()
}

fn varint(value: usize) -> Vec<u8> {
    if value < 128 { vec![value as u8] } else { [vec![value as u8 | 128], varint(value >> 7)].concat() }
}

fn number(word: &str, width: usize) -> Vec<u8> {
    word.parse::<u32>().unwrap().to_be_bytes()[4 - width..].to_vec()
}

struct Line<'a> {
    words: Vec<&'a str>,
    level: u8,
}

impl Line<'_> {
    fn value(&self, name: &str) -> Option<&str> {
        self.words.iter().find_map(|word| word.strip_prefix(name)?.strip_prefix('='))
    }

    fn bit(&self, name: &str, bit: u8) -> u8 {
        if self.words.contains(&name) || self.value(name).is_some() { bit } else { 0 }
    }

    fn properties(&self, prefix: &str) -> Vec<u8> {
        let mut block = Vec::new();
        for (name, value) in self.words.iter().filter_map(|word| word.strip_prefix(prefix)?.split_once('=')) {
            let Some((_, id, width)) = PROPERTIES.into_iter().find(|(known, ..)| *known == name) else { continue };
            block.push(id);
            block.extend(match width {
                0 if name == "user" => value.split(':').flat_map(string).collect(),
                0 => string(value),
                3 => varint(value.parse().unwrap()),
                _ => number(value, width),
            });
        }
        if self.level == 5 { [varint(block.len()), block].concat() } else { Vec::new() }
    }

    fn connect(&self) -> Vec<u8> {
        let will = self.bit("will", 4) | (self.value("will-qos").map_or(0, hex) << 3) | self.bit("will-retain", 0x20);
        let flags = (2 - self.bit("keep", 2)) | will | self.bit("password", 0x40) | self.bit("name", 0x80);
        let mut body = string(self.value("protocol").unwrap_or(if self.level == 3 { "MQIsdp" } else { "MQTT" }));
        body.extend([self.value("level").map_or(self.level, hex), self.value("flags").map_or(flags, hex)]);
        body.extend(number(self.value("alive").unwrap_or("0"), 2));
        body.extend(self.properties(""));
        body.extend(string(self.value("id").unwrap_or("-")));
        if let Some(will) = self.value("will") {
            body.extend(self.properties("will."));
            body.extend(will.split(':').flat_map(string));
        }
        body.extend(["name", "password"].into_iter().filter_map(|name| self.value(name)).flat_map(string));
        body
    }

    fn publish(&self) -> (u8, Vec<u8>) {
        let first = 0x30 | self.bit("dup", 8) | (self.value("qos").map_or(0, hex) << 1) | self.bit("retain", 1);
        let id = self.value("id").map_or(Vec::new(), |id| number(id, 2));
        (first, [string(self.words[1]), id, self.properties(""), bytes(self.words[2])].concat())
    }

    fn filters(&self) -> Vec<u8> {
        let filters =
            self.words[2..].iter().filter(|word| !word.contains('=')).flat_map(|word| match word.split_once(':') {
                Some((filter, options)) => [string(filter), vec![hex(options)]].concat(),
                None => string(word),
            });
        [number(self.words[1], 2), self.properties(""), filters.collect()].concat()
    }

    fn ending(&self, at: usize) -> Vec<u8> {
        self.words.get(at).map_or(Vec::new(), |code| [vec![hex(code)], self.properties("")].concat())
    }
}

/// Encodes the packets of a line, which `;` separates, for a protocol level.
pub fn encode(text: &str, level: u8) -> Vec<u8> {
    if text.contains(';') {
        return text.split(';').flat_map(|part| encode(part, level)).collect();
    }
    let text = text.replace(" durable", " keep session-expiry=100000");
    let line = Line { words: text.split_whitespace().collect(), level };
    let (first, body) = match line.words[0] {
        "raw" => return line.words[1..].iter().copied().map(hex).collect(),
        "connect" => (0x10, line.connect()),
        "publish" => line.publish(),
        "subscribe" => (0x82, line.filters()),
        "unsubscribe" => (0xa2, line.filters()),
        "pingreq" => (0xc0, Vec::new()),
        "disconnect" => (0xe0, line.ending(1)),
        "auth" => (0xf0, line.ending(1)),
        ack => {
            let (_, first) = ACKS.into_iter().find(|(name, _)| *name == ack).expect("a packet type");
            (first, [number(line.words[1], 2), line.ending(2)].concat())
        }
    };
    [vec![line.value("first").map_or(first, hex)], varint(body.len()), body].concat()
}

struct Body<'a> {
    rest: &'a [u8],
    level: u8,
}

impl Body<'_> {
    fn number(&mut self, width: usize) -> usize {
        self.rest.split_off(..width).unwrap().iter().fold(0, |number, byte| (number << 8) | usize::from(*byte))
    }

    fn varint(&mut self) -> Option<usize> {
        match usize::from(*self.rest.split_off_first()?) {
            last @ 0..128 => Some(last),
            low => Some(low - 128 + (self.varint().inspect(|high| assert_ne!(*high, 0, "needless bytes"))? << 7)),
        }
    }

    fn string(&mut self) -> String {
        let count = self.number(2);
        shown(self.rest.split_off(..count).unwrap())
    }

    fn codes(&mut self, count: usize) -> String {
        (0..count.min(self.rest.len())).map(|_| format!(" {:02x}", self.number(1))).collect()
    }

    fn properties(&mut self) -> String {
        let count = if self.level == 5 { self.varint().unwrap() } else { 0 };
        let mut block = Body { rest: self.rest.split_off(..count).unwrap(), level: 5 };
        let mut text = String::new();
        while let Some(id) = block.rest.split_off_first() {
            let (name, _, width) = PROPERTIES.into_iter().find(|(_, known, _)| known == id).expect("a known property");
            let value = match width {
                0 if name == "user" => format!("{}:{}", block.string(), block.string()),
                0 => block.string(),
                3 => block.varint().unwrap().to_string(),
                _ => block.number(width).to_string(),
            };
            text += &if name == "reason" { " explained".to_owned() } else { format!(" {name}={value}") };
        }
        text
    }

    fn ending(&mut self) -> String {
        self.codes(1) + &if self.rest.is_empty() { String::new() } else { self.properties() }
    }

    fn publish(&mut self, first: u8) -> String {
        let topic = self.string();
        let qos = (first >> 1) & 3;
        let id = if qos > 0 { format!(" qos={qos} id={}", self.number(2)) } else { String::new() };
        let [dup, retain] = [(8, " dup"), (1, " retain")].map(|(bit, word)| if first & bit != 0 { word } else { "" });
        let properties = self.properties();
        format!("publish {topic} {}{id}{dup}{retain}{properties}", shown(std::mem::take(&mut self.rest)))
    }
}

pub fn shown(bytes: &[u8]) -> String {
    let one = |byte: &u8| if byte.is_ascii_graphic() { char::from(*byte).into() } else { format!("%{byte:02X}") };
    match bytes {
        [] => "-".to_owned(),
        [first, ..] if bytes.len() > 9 && bytes[1..] == bytes[..bytes.len() - 1] => {
            format!("{}^{}", one(first), bytes.len())
        }
        _ => bytes.iter().map(one).collect(),
    }
}

/// Decodes the server's packet at the front of `input`. Returns its line and its size, once the packet is whole.
pub fn decode(input: &[u8], level: u8) -> Option<(String, usize)> {
    let (&first, rest) = input.split_first()?;
    let mut header = Body { rest, level };
    let count = header.varint()?;
    let mut body = Body { rest: header.rest.split_off(..count)?, level };
    let line = match first {
        0x20 => format!("connack{}{}{}", ["", " present"][body.number(1)], body.codes(1), body.properties()),
        0x30..=0x3f => body.publish(first),
        0x90 => format!("suback {}{}{}", body.number(2), body.properties(), body.codes(count)),
        0xb0 => format!("unsuback {}{}{}", body.number(2), body.properties(), body.codes(count)),
        0xd0 => "pingresp".to_owned(),
        0xe0 => format!("disconnect{}", body.ending()),
        0xf0 => format!("auth{}", body.ending()),
        _ => {
            let (name, _) = ACKS.into_iter().find(|(_, known)| *known == first).expect("a server's packet");
            format!("{name} {}{}", body.number(2), body.ending())
        }
    };
    assert!(body.rest.is_empty(), "bytes follow {line}");
    Some((line, input.len() - header.rest.len()))
}
