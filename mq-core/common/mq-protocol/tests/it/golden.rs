//! Real frames between Apache RocketMQ 5.4.0 and its Java, Go and admin clients. Whatever we read, we can write back.
//!
//! `../golden/frames.jsonl` has one frame per line: `client`, the code of its `request`, `response`, `header` (the
//! bytes: JSON text, or hex of the binary format), `fields` (the binary header as its recorder read it) and `body`
//! (`text` or `hex`).

use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};
use mq_protocol::body;
use mq_protocol::command::Command;
use mq_protocol::ext::ExtFields;
use mq_protocol::frame::{self, Frame, HeaderFormat};
use mq_protocol::header;
use mq_protocol::record::{self, StoredMessage};
use serde_json::Value;

use crate::requests::{REQUESTS, RecodeFn, recode};

struct GoldenFrame {
    line: usize,
    client: String,
    request: i32,
    response: bool,
    format: HeaderFormat,
    header: Bytes,
    fields: Value,
    body: Bytes,
}

impl GoldenFrame {
    fn read(line: usize, text: &str) -> Self {
        let json: Value = serde_json::from_str(text).expect("the golden file holds JSON lines");
        let text = |key: &str| json[key].as_str().map(str::to_owned);
        let (format, header, fields) = match text("header_hex") {
            Some(hex) => (HeaderFormat::Binary, hex::decode(hex).expect("hex"), json["fields"].clone()),
            None => {
                let header = text("header").expect("a JSON header");
                let fields = serde_json::from_str(&header).expect("a JSON header");
                (HeaderFormat::Json, header.into_bytes(), fields)
            }
        };
        let body = text("body_hex").map(|hex| hex::decode(hex).expect("hex")).or(text("body").map(String::into_bytes));
        Self {
            line: line + 1,
            client: text("client").expect("a client"),
            request: json["request"].as_i64().expect("a code") as i32,
            response: json["response"].as_bool().expect("a flag"),
            format,
            header: header.into(),
            fields,
            body: body.unwrap_or_default().into(),
        }
    }

    fn command(&self) -> Command {
        let frame = Frame { format: self.format, header: self.header.clone(), body: self.body.clone() };
        Command::decode(frame).unwrap_or_else(|error| panic!("{self}: {error}"))
    }
}

impl std::fmt::Display for GoldenFrame {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let kind = if self.response { "response to" } else { "request" };
        write!(f, "frames.jsonl:{} ({}, {kind} {})", self.line, self.client, self.request)
    }
}

fn frames() -> Vec<GoldenFrame> {
    let lines = include_str!("../golden/frames.jsonl").lines().enumerate();
    lines.map(|(line, text)| GoldenFrame::read(line, text)).collect()
}

/// Turns a header into a sorted table of texts, which is the same for both formats and all writers.
fn flat(fields: &Value) -> BTreeMap<String, String> {
    let mut table = BTreeMap::new();
    for (key, value) in fields.as_object().expect("a header is an object") {
        match (key.as_str(), value) {
            ("serializeTypeCurrentRPC", _) | (_, Value::Null) => {}
            ("extFields", fields) => {
                table.extend(flat(fields).into_iter().map(|(key, value)| (format!("ext {key}"), value)))
            }
            // Go prints an empty remark, Java none. The binary format cannot distinguish them.
            ("remark", Value::String(text)) if text.is_empty() => {}
            (_, Value::String(text)) => drop(table.insert(key.clone(), text.clone())),
            (_, number) => drop(table.insert(key.clone(), number.to_string())),
        }
    }
    table
}

fn flat_command(command: &Command) -> BTreeMap<String, String> {
    let mut frame = BytesMut::new();
    let printed = Command { format: HeaderFormat::Json, ..command.clone() };
    printed.encode_without_body(0, &mut frame);
    flat(&serde_json::from_slice(&frame[8..]).expect("a command prints as JSON"))
}

#[test]
fn every_header_is_read_as_its_peer_meant_it_and_survives_printing_in_its_own_format() {
    let frames = frames();
    for golden in &frames {
        let command = golden.command();
        assert_eq!(flat_command(&command), flat(&golden.fields), "{golden}");

        let mut printed = BytesMut::new();
        command.encode(&mut printed);
        let frame = frame::split(&mut printed, frame::MAX_FRAME_BYTES).expect("a valid frame").expect("a whole frame");
        assert!(printed.is_empty());
        assert_eq!(frame.format, golden.format, "{golden}");
        if golden.format == HeaderFormat::Binary {
            assert_eq!(frame.header, golden.header, "{golden}: binary headers have one spelling");
        }
        assert_eq!(Command::decode(frame).expect("readable"), command, "{golden}");
    }
    let binary = frames.iter().filter(|golden| golden.format == HeaderFormat::Binary).count();
    assert!(frames.len() > 500 && binary > 50, "{} frames, {binary} binary", frames.len());
}

#[test]
fn a_header_cut_anywhere_is_an_error_and_never_a_panic() {
    for golden in frames() {
        for cut in 0..golden.header.len() {
            let header = golden.header.slice(..cut);
            let result = Command::decode(Frame { format: golden.format, header, body: Bytes::new() });
            assert!(result.is_err(), "{golden}: cut at {cut}");
        }
    }
}

/// Returns true for bodies that consist of stored messages.
fn carries_messages(golden: &GoldenFrame) -> bool {
    let codes = [11, 12, 33, 361, 200_050];
    let code = golden.fields["code"].as_i64();
    let found = golden.response && code == Some(0) && codes.contains(&golden.request);
    (found || (!golden.response && golden.request == 39)) && !golden.body.is_empty()
}

#[test]
fn messages_in_pull_responses_and_checkbacks_round_trip_byte_for_byte() {
    let mut messages = 0;
    for golden in frames().iter().filter(|golden| carries_messages(golden)) {
        let records = record::decode_all(&golden.body).unwrap_or_else(|error| panic!("{golden}: {error}"));
        let written: Vec<u8> = records.iter().flat_map(written).collect();
        assert_eq!(Bytes::from(written), golden.body, "{golden}");
        messages += records.len();
    }
    assert!(messages > 40, "{messages} messages");
}

fn written(record: &StoredMessage) -> Vec<u8> {
    let mut bytes = Vec::new();
    record.message.encode(&mut bytes).expect("it was within the limits");
    record::stamp(&mut bytes, record.queue_offset, record.log_offset, record.store_timestamp);
    bytes
}

/// Response codes with which the typed header is present.
const RESPONSES: &[(i32, &[i32], RecodeFn)] = &[
    (10, &[0], recode::<header::SendMessageResponse>),
    (11, &[0, 19, 20, 21], recode::<header::PullMessageResponse>),
    (12, &[0], recode::<header::QueryMessageResponse>),
    (14, &[0], recode::<header::OffsetResponse>),
    (26, &[0], recode::<header::BrokerConfigResponse>),
    (29, &[0], recode::<header::OffsetResponse>),
    (30, &[0], recode::<header::OffsetResponse>),
    (31, &[0], recode::<header::OffsetResponse>),
    (32, &[0], recode::<header::EarliestStoreTimeResponse>),
    (34, &[0], recode::<header::HeartbeatResponse>),
    (201, &[0], recode::<header::GetAllSubscriptionGroupResponse>),
    (205, &[0], recode::<header::WipeWritePermResponse>),
    (310, &[0], recode::<header::SendMessageResponse>),
    (370, &[0], recode::<header::RecallMessageResponse>),
    (320, &[0], recode::<header::SendMessageResponse>),
    (325, &[0], recode::<header::SendMessageResponse>),
    (327, &[0], recode::<header::AddWritePermResponse>),
    (361, &[0, 19, 20, 21], recode::<header::PullMessageResponse>),
    (200_050, &[0, 210], recode::<header::PopMessageResponse>),
    (200_053, &[0], recode::<header::ChangeInvisibleTimeResponse>),
];

/// Bodies of responses with queues as keys, and other statistics. They are read, and printed as Java does.
type ReprintFn = fn(&[u8]) -> Bytes;

fn reprint<T: serde::Serialize + serde::de::DeserializeOwned>(json: &[u8]) -> Bytes {
    body::to_json_with_object_keys(&body::from_json::<T>("golden body", json).expect("readable"))
}

const STATISTICS: &[(i32, ReprintFn)] = &[
    (202, reprint::<body::TopicStats>),
    (208, reprint::<body::ConsumeStats>),
    (315, reprint::<body::BrokerStatsData>),
    (317, reprint::<body::BrokerConsumeStats>),
    (328, reprint::<body::ProducerTable>),
];

#[test]
fn statistics_are_printed_with_every_key_and_character_that_apache_prints() {
    // Java's maps have no order, so the letters are compared instead of the text.
    let letters = |json: &[u8]| {
        let mut letters = json.to_vec();
        letters.sort_unstable();
        letters
    };
    let mut bodies = 0;
    for golden in frames().iter().filter(|golden| golden.response && !golden.body.is_empty()) {
        let Some((_, reprint)) = STATISTICS.iter().find(|(code, _)| *code == golden.request) else { continue };
        if golden.body.ends_with(b"}") {
            assert_eq!(letters(&reprint(&golden.body)), letters(&golden.body), "{golden}");
            bodies += 1;
        }
    }
    assert!(bodies >= STATISTICS.len(), "{bodies} bodies");
}

/// Removes Apache's own bookkeeping of a request (`ReqT`: the kind of client), which every server may ignore.
fn known_fields(ext: &ExtFields) -> BTreeMap<&str, &str> {
    ext.iter().filter(|(key, _)| *key != "ReqT").map(|(key, value)| (&**key, &**value)).collect()
}

fn typed_header(golden: &GoldenFrame, command: &Command) -> Option<RecodeFn> {
    if golden.response {
        let response = RESPONSES.iter().find(|(code, ..)| *code == golden.request);
        response.filter(|(_, statuses, _)| statuses.contains(&command.code)).map(|(.., recode)| *recode)
    } else {
        REQUESTS.iter().find(|(code, _)| *code == golden.request).map(|(_, recode)| *recode)
    }
}

#[test]
fn every_typed_header_reads_and_writes_the_fields_that_apache_sends() {
    let mut typed = 0;
    for golden in frames() {
        let command = golden.command();
        let fields = known_fields(&command.ext);
        let Some(recode) = typed_header(&golden, &command) else {
            let error_without_header = golden.response && command.code != 0;
            assert!(fields.is_empty() || error_without_header, "{golden}: no typed header for {fields:?}");
            continue;
        };
        let again = recode(&command.ext).unwrap_or_else(|error| panic!("{golden}: {error}"));
        assert_eq!(known_fields(&again), fields, "{golden}");
        typed += 1;
    }
    assert!(typed > 350, "{typed} frames");
}
