//! Clients in other languages spell values differently: `0` for `false`, `"7"` for `7`, an enum's index for its name.
//! We read them as Apache RocketMQ 5.5 does.
//!
//! Apache's own classes write `../spellings/headers.jsonl` and `../spellings/bodies.jsonl` in
//! `make -C mq-core/testing/mq-compatibility/clients spellings`.
//!
//! The first lines contain a sample of each request, `{"34":{...}}`. Each other line describes `fields` that Apache reads
//! alike, identified by request and path. `read` maps a spelling to the value that Apache reads. `refused` lists the
//! spellings for which Apache rejects the request, and so do we. Request 0 is the JSON header of every frame.

use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};
use mq_protocol::ByteString;
use mq_protocol::body;
use mq_protocol::command::Command;
use mq_protocol::ext::ExtFields;
use mq_protocol::frame::{Frame, HeaderFormat};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use crate::requests::{REQUESTS, RecodeFn};

/// The spelling of a missing field.
const ABSENT: &str = "absent";

struct JsonCoercionTable {
    samples: BTreeMap<i32, Value>,
    lines: Vec<JsonCoercionRow>,
}

#[derive(serde::Deserialize)]
struct JsonCoercionRow {
    fields: Vec<String>,
    read: Map<String, Value>,
    refused: Vec<String>,
}

impl JsonCoercionTable {
    fn parse(text: &str) -> Self {
        let mut samples = BTreeMap::new();
        let mut lines = Vec::new();
        for line in text.lines() {
            match serde_json::from_str(line) {
                Ok(line) => lines.push(line),
                Err(_) => samples.extend(serde_json::from_str::<BTreeMap<i32, Value>>(line).expect("a sample")),
            }
        }
        Self { samples, lines }
    }

    /// Each field in each spelling, with the value that Apache reads. `None` if Apache rejects the request.
    fn cases(&self) -> impl Iterator<Item = JsonCoercionCase<'_>> {
        self.lines.iter().flat_map(|line| {
            let fields = line.fields.iter().map(|field| field.split_once(' ').expect("a request and a path"));
            fields.flat_map(move |(request, path)| {
                let request = request.parse().expect("a request code");
                let default = line.read.get(ABSENT).unwrap_or(&Value::Null);
                let read = line.read.iter().map(|(spelling, theirs)| (spelling, Some(theirs)));
                let refused = line.refused.iter().map(|spelling| (spelling, None));
                read.chain(refused).map(move |(spelling, theirs)| JsonCoercionCase {
                    request,
                    path,
                    spelling,
                    theirs,
                    default,
                })
            })
        })
    }
}

struct JsonCoercionCase<'t> {
    request: i32,
    path: &'t str,
    spelling: &'t str,
    theirs: Option<&'t Value>,
    /// Apache's value for a missing field.
    default: &'t Value,
}

#[test]
fn each_field_of_a_header_is_read_as_apache_reads_it_however_it_is_spelled() {
    let table = JsonCoercionTable::parse(include_str!("../spellings/headers.jsonl"));
    let mut differences = BTreeMap::new();
    let mut compared = 0;
    for case in table.cases() {
        let Some((_, recode)) = REQUESTS.iter().find(|(request, _)| *request == case.request) else { continue };
        let sample = &table.samples[&case.request];
        if read_field(*recode, sample, case.path, None).expect("the sample is usual").is_none() {
            // We do not use this field.
            continue;
        }
        compared += 1;
        let ours = read_field(*recode, sample, case.path, Some(case.spelling));
        let alike = match (&ours, case.theirs) {
            (Ok(Some(ours)), Some(theirs)) => {
                theirs == ours.as_str() || (theirs.is_null() && matches!(&**ours, "" | "0"))
            }
            (Ok(None), Some(theirs)) => theirs == case.default,
            (ours, theirs) => ours.is_ok() == theirs.is_some(),
        };
        if !alike && case.header_excuse(&ours).is_none() {
            case.report(ours, &mut differences);
        }
    }
    assert!(compared > 1000, "{compared}");
    assert!(differences.is_empty(), "{differences:#?}");
}

/// The value of `name` in our typed header for this spelling. Without a spelling, the sample's.
fn read_field(recode: RecodeFn, sample: &Value, name: &str, spelling: Option<&str>) -> Result<Option<String>, String> {
    let fields = sample.as_object().expect("fields").iter();
    let ext: ExtFields = fields
        .filter_map(|(key, value)| {
            let value = match spelling {
                Some(ABSENT) if key == name => return None,
                Some(spelling) if key == name => spelling,
                _ => value.as_str().expect("headers hold texts"),
            };
            Some((ByteString::from(key.as_str()), ByteString::from(value)))
        })
        .collect();
    let again = recode(&ext).map_err(|error| error.to_string())?;
    Ok(again.get(name).map(ToString::to_string))
}

#[test]
fn each_value_in_a_body_is_read_as_apache_reads_it_however_it_is_spelled() {
    let table = JsonCoercionTable::parse(include_str!("../spellings/bodies.jsonl"));
    let mut differences = BTreeMap::new();
    let mut compared = 0;
    for case in table.cases() {
        let (_, reread) = BODIES.iter().find(|(request, _)| *request == case.request).expect("a body");
        let sample = &table.samples[&case.request];
        let at = pointer(case.path);
        if read_value(*reread, sample, &at).expect("the sample is usual").is_null() {
            // We do not use this field.
            continue;
        }
        compared += 1;
        let ours = read_value(*reread, &spelled(sample, &at, case.spelling), &at);
        let alike = ours.as_ref().ok().map(without_fields) == case.theirs.map(without_fields);
        let usual = sample.pointer(&at).expect("a value of the sample");
        if !alike && case.body_excuse(usual, &ours).is_none() {
            case.report(ours, &mut differences);
        }
    }
    assert!(compared > 1000, "{compared}");
    assert!(differences.is_empty(), "{differences:#?}");
}

impl JsonCoercionCase<'_> {
    /// The reason why we read a header's field differently from Apache.
    fn header_excuse(&self, ours: &Result<Option<String>, String>) -> Option<&'static str> {
        Some(match (self.spelling, ours) {
            ("1", Ok(Some(ours))) if ours == "true" => "the official C++ client writes 1 for true",
            (_, Ok(_)) if self.path == "commitOrRollback" => "the transaction rejects what is no verdict",
            (_, Ok(_)) if self.path == "topicFilterType" => "it is given on as it came",
            (spelling, Ok(_)) if self.theirs.is_none() && !spelling.contains(|digit: char| digit.is_ascii_digit()) => {
                "a word in the place of a number says that there is none; Apache reads its other headers so"
            }
            (_, Err(_)) if self.theirs == Some(self.default) => {
                "Apache goes on without what is missing or no number, and may fail later; the client is told which field it is"
            }
            ("-1", Err(_)) => "no queue, offset or broker has a negative number",
            (_, Ok(_)) if self.path == "boundaryType" => "its reader takes every text but `upper` for `lower`",
            _ => return None,
        })
    }

    /// The reason why we read a body's value differently from Apache. `usual` is the sample's value.
    fn body_excuse(&self, usual: &Value, ours: &Result<Value, String>) -> Option<&'static str> {
        let holds_more = |value: &Value| value.is_array() || value.is_object();
        let spelled = serde_json::from_str(self.spelling).unwrap_or(Value::Null);
        Some(match (self.spelling, ours) {
            (_, Ok(_)) if self.theirs == Some(&Value::Null) => "what Java has no value for has its type's default here",
            (ABSENT, Ok(_)) if self.theirs.is_some_and(|theirs| theirs == "now") => {
                "a version that is left out is 0 here, and counts as none"
            }
            (ABSENT, Ok(_)) if self.path == "autoCommit" => "no tool of ours shows it",
            (_, Ok(_)) if self.path == "language" => "a language that nobody knows is OTHER",
            ("\"99999999999\"", Ok(_)) if usual.is_string() => "an index that an enum does not have names nothing",
            ("null" | "\"\"", Ok(Value::Object(_))) => "a topic without settings has the usual ones",
            ("[null]", _) => "Java keeps the null in the list, and fails on it later",
            ("[]", Ok(Value::Object(_))) => "PHP writes an empty object so",
            ("{}", Ok(Value::Array(_))) => "Lua writes an empty list so; Apache makes an element of it",
            ("{}", Ok(Value::Null)) => "a frame without fields has no object for them",
            (ABSENT | "{}", Err(_)) => "a queue needs its names, an acknowledgement its message, a frame its code",
            ("-1" | "\"-1\"", Err(_)) => "no queue, broker, offset or time has a negative number",
            ("2.5", _) if usual.is_string() => "an enum's index has no fraction",
            (_, Err(_)) if holds_more(&spelled) != holds_more(usual) => {
                "no client writes a list for a value or the reverse"
            }
            (_, Ok(_)) if self.path.ends_with("topicFilterType") => {
                "it is given on as it came, and read by Java's clients"
            }
            _ => return None,
        })
    }

    fn report<T: std::fmt::Debug>(&self, ours: T, differences: &mut BTreeMap<String, Vec<String>>) {
        let difference = format!("{}: {:?}, and here {ours:?}", self.spelling, self.theirs);
        differences.entry(difference).or_default().push(format!("{} {}", self.request, self.path));
    }
}

/// Converts `a[0].b` to a JSON pointer.
fn pointer(path: &str) -> String {
    format!("/{}", path.replace("[0]", "/0").replace('.', "/"))
}

/// The sample with this JSON text in place of one value.
fn spelled(sample: &Value, at: &str, spelling: &str) -> Value {
    let mut body = sample.clone();
    let (parent, name) = at.rsplit_once('/').expect("a pointer");
    match (body.pointer_mut(parent).expect("a parent"), spelling) {
        (Value::Object(fields), ABSENT) => drop(fields.remove(name)),
        (Value::Array(elements), ABSENT) => elements.clear(),
        (parent, spelling) => {
            let value = if parent.is_array() { &mut parent[0] } else { &mut parent[name] };
            *value = serde_json::from_str(spelling).expect("JSON");
        }
    }
    body
}

fn read_value(reread: RereadFn, body: &Value, at: &str) -> Result<Value, String> {
    let again: Value = serde_json::from_slice(&reread(body.to_string().as_bytes())?).expect("we print JSON");
    Ok(again.pointer(at).cloned().unwrap_or_default())
}

/// Removes an object's fields, because they are checked separately. Java distinguishes null from an empty list or text,
/// but no client depends on that.
fn without_fields(value: &Value) -> Value {
    match value {
        Value::String(text) if text.is_empty() => Value::Null,
        Value::Array(elements) if elements.iter().all(|element| without_fields(element).is_null()) => Value::Null,
        Value::Array(elements) => elements.iter().map(without_fields).collect(),
        Value::Object(_) => Value::Object(Map::new()),
        value => value.clone(),
    }
}

type RereadFn = fn(&[u8]) -> Result<Bytes, String>;

fn reread<T: Serialize + DeserializeOwned>(json: &[u8]) -> Result<Bytes, String> {
    body::from_json::<T>("body", json).map(|body| body::to_json(&body)).map_err(|error| error.to_string())
}

/// Reads and prints the header of a frame.
fn reread_frame(json: &[u8]) -> Result<Bytes, String> {
    let header = Bytes::copy_from_slice(json);
    let frame = Frame { format: HeaderFormat::Json, header, body: Bytes::new() };
    let command = Command::decode(frame).map_err(|error| error.to_string())?;
    let mut printed = BytesMut::new();
    command.encode_without_body(0, &mut printed);
    Ok(printed.freeze().slice(8..))
}

const BODIES: &[(i32, RereadFn)] = &[
    (0, reread_frame),
    (18, reread::<body::TopicConfigList>),
    (34, reread::<body::HeartbeatData>),
    (41, reread::<body::LockBatchRequestBody>),
    (46, reread::<body::CheckClientRequestBody>),
    (103, reread::<body::RegisterBrokerBody>),
    (200, reread::<body::SubscriptionGroupConfig>),
    (217, reread::<body::TopicRoute>),
    (225, reread::<body::SubscriptionGroupList>),
    (309, reread::<body::ConsumeDirectlyResult>),
    (322, reread::<body::DataVersion>),
    (400, reread::<body::QueryAssignmentRequestBody>),
    (401, reread::<body::RequestModeSetting>),
    (200_151, reread::<body::BatchAcks>),
];
