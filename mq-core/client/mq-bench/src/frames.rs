//! Encodes requests and reads responses at little cost, because the broker runs on the same machine. `mq-protocol`
//! encodes a request once, and each send patches a copy. Responses are scanned, not parsed.

use std::borrow::Cow;

use anyhow::{Context, Result, bail, ensure};
use bytes::{BufMut, Bytes, BytesMut};
use memchr::memmem;
use mq_auth::{ACCESS_KEY_FIELD, Credentials, SIGNATURE_FIELD};
use mq_protocol::command::Command;
use mq_protocol::frame::{Frame, HeaderFormat, MAX_FRAME_BYTES};

/// The `opaque` of slot 0. All have ten digits, so that a patch never changes a frame's length.
pub(crate) const FIRST_OPAQUE: i32 = 1_000_000_000;
/// Placeholder of the born timestamp (ms) in a [`RequestTemplate`].
pub(crate) const BORN: i64 = 1_000_000_000_000;
/// Placeholder of the last 16 digits of a unique key in a [`RequestTemplate`].
pub(crate) const KEY: &str = "KEYKEYKEYKEYKEY.";
/// Placeholder of a signature. All signatures have this length.
const SIGNATURE: &str = "SIGNATURESIGNATURESIGNATURE.";

/// An encoded request whose opaque, born timestamp, key and signature are patched for each send.
pub(crate) struct RequestTemplate {
    frame: PatchedBytes,
    opaque: usize,
    signer: Option<TemplateSigner>,
}

/// Bytes, and where they have the placeholders [`BORN`] and [`KEY`].
struct PatchedBytes {
    bytes: Vec<u8>,
    born: Option<usize>,
    key: Option<usize>,
}

struct TemplateSigner {
    credentials: Credentials,
    /// What is signed before the body: the values of the ext fields, in the order of their names.
    values: PatchedBytes,
    /// Where the signature and the body begin in the frame.
    signature: usize,
    body: usize,
}

impl RequestTemplate {
    /// With credentials, each request gets a signature of its own.
    pub(crate) fn signed(mut command: Command, credentials: Option<&Credentials>) -> Self {
        command.opaque = FIRST_OPAQUE;
        if let Some(credentials) = credentials {
            command.ext.push(ACCESS_KEY_FIELD, credentials.access_key());
            command.ext.push(SIGNATURE_FIELD, SIGNATURE);
        }
        let mut frame = BytesMut::new();
        command.encode(&mut frame);
        let find = |text: &str| memmem::find(&frame, text.as_bytes()).expect("the header has it");
        let signer = credentials.map(|credentials| TemplateSigner {
            credentials: credentials.clone(),
            values: PatchedBytes::new(signed_values(&command)),
            signature: find(SIGNATURE),
            body: frame.len() - command.body.len(),
        });
        let opaque = format!("\"opaque\":{FIRST_OPAQUE}");
        Self { opaque: find(&opaque) + opaque.len() - 10, frame: PatchedBytes::new(frame.to_vec()), signer }
    }

    /// Appends the request. Its `slot` identifies the response, and `number` makes its key unique.
    pub(crate) fn put(&self, out: &mut Vec<u8>, slot: u32, born_ms: i64, number: u64) {
        self.put_with(out, slot, born_ms, number, |_| {});
    }

    /// Like [`put`](Self::put). `patch_body` gets the frame before it is signed.
    pub(crate) fn put_with(
        &self,
        out: &mut Vec<u8>,
        slot: u32,
        born_ms: i64,
        number: u64,
        patch_body: impl FnOnce(&mut [u8]),
    ) {
        let at = out.len();
        self.frame.put(out, born_ms, number);
        decimal(&mut out[at + self.opaque..][..10], FIRST_OPAQUE as u64 + u64::from(slot));
        patch_body(&mut out[at..]);
        let Some(signer) = &self.signer else { return };
        // The values are patched behind the frame, which needs no other buffer.
        let end = out.len();
        signer.values.put(out, born_ms, number);
        let values = std::str::from_utf8(&out[end..]).expect("patches replace ASCII with ASCII");
        let signature = signer.credentials.signature([("", values)], &out[at + signer.body..end]);
        out.truncate(end);
        out[at + signer.signature..][..SIGNATURE.len()].copy_from_slice(signature.as_bytes());
    }
}

fn signed_values(command: &Command) -> Vec<u8> {
    let mut fields: Vec<(&str, &str)> = command.ext.iter().map(|(name, value)| (&**name, &**value)).collect();
    fields.retain(|(name, _)| *name != SIGNATURE_FIELD);
    fields.sort_unstable();
    fields.into_iter().flat_map(|(_, value)| value.bytes()).collect()
}

impl PatchedBytes {
    fn new(bytes: Vec<u8>) -> Self {
        let find = |text: &str| memmem::find(&bytes, text.as_bytes());
        let born = find(&BORN.to_string());
        let key = find(KEY);
        Self { bytes, born, key }
    }

    fn put(&self, out: &mut Vec<u8>, born_ms: i64, number: u64) {
        let at = out.len();
        out.extend_from_slice(&self.bytes);
        if let Some(born) = self.born {
            decimal(&mut out[at + born..][..13], born_ms as u64);
        }
        if let Some(key) = self.key {
            hexadecimal(&mut out[at + key..][..16], number);
        }
    }
}

fn decimal(digits: &mut [u8], mut number: u64) {
    for digit in digits.iter_mut().rev() {
        *digit = b'0' + (number % 10) as u8;
        number /= 10;
    }
}

fn hexadecimal(digits: &mut [u8], mut number: u64) {
    for digit in digits.iter_mut().rev() {
        *digit = b"0123456789ABCDEF"[(number & 15) as usize];
        number >>= 4;
    }
}

/// A response, or a request of the server such as a checkback.
pub(crate) struct ResponseFrame<'f> {
    pub(crate) code: i32,
    opaque: i32,
    header: FrameHeader<'f>,
    pub(crate) body: &'f [u8],
}

enum FrameHeader<'f> {
    Json(&'f [u8]),
    /// A server may respond in a format of its own choice.
    Binary(Box<Command>),
}

impl<'f> ResponseFrame<'f> {
    /// `frame` begins behind the length word.
    pub(crate) fn parse(frame: &'f [u8]) -> Result<Self> {
        let (word, rest) = frame.split_first_chunk::<4>().context("a frame of less than four bytes")?;
        let header = u32::from_be_bytes([0, word[1], word[2], word[3]]) as usize;
        ensure!(header <= rest.len(), "a header of {header} bytes in {} bytes", rest.len());
        let (header, body) = rest.split_at(header);
        match word[0] {
            0 => {
                let number = |key| scan(header, key).and_then(|text| text.parse().ok());
                let code = number("code").context("a header without code")?;
                let opaque = number("opaque").context("a header without opaque")?;
                Ok(Self { code, opaque, header: FrameHeader::Json(header), body })
            }
            1 => {
                let header = Bytes::copy_from_slice(header);
                let command = Command::decode(Frame { format: HeaderFormat::Binary, header, body: Bytes::new() })?;
                Ok(Self {
                    code: command.code,
                    opaque: command.opaque,
                    header: FrameHeader::Binary(command.into()),
                    body,
                })
            }
            other => bail!("a header of the unknown format {other}"),
        }
    }

    /// The slot of the request that this frame responds to. `None` if the server sent a request of its own.
    pub(crate) fn slot(&self) -> Option<usize> {
        usize::try_from(self.opaque.checked_sub(FIRST_OPAQUE)?).ok()
    }

    pub(crate) fn field(&self, key: &str) -> Option<Cow<'_, str>> {
        match &self.header {
            FrameHeader::Json(header) => scan(header, key).map(Cow::from),
            FrameHeader::Binary(command) => command.ext.get(key).map(|value| Cow::from(&**value)),
        }
    }

    pub(crate) fn number<N: std::str::FromStr>(&self, key: &str) -> Result<N> {
        self.field(key).and_then(|text| text.parse().ok()).with_context(|| format!("the response has no {key}"))
    }

    pub(crate) fn error_text(&self) -> String {
        let remark = match &self.header {
            FrameHeader::Json(header) => scan(header, "remark").unwrap_or_default(),
            FrameHeader::Binary(command) => command.remark.as_deref().unwrap_or_default(),
        };
        let name = mq_protocol::codes::response::name(self.code).unwrap_or("unknown");
        format!("code {} {name}: {remark} ({})", self.code, mq_protocol::rejections::meaning(self.code))
    }
}

/// Finds the value of `"key":"…"` or `"key":7` in the text of a JSON header.
#[must_use]
pub(crate) fn scan<'h>(header: &'h [u8], key: &str) -> Option<&'h str> {
    let mut from = 0;
    loop {
        let at = from + memmem::find(&header[from..], key.as_bytes())?;
        from = at + key.len();
        if at == 0 || header[at - 1] != b'"' || !header[from..].starts_with(b"\":") {
            continue;
        }
        let value = &header[from + 2..];
        let (value, end) = match value.split_first() {
            Some((b'"', rest)) => (rest, memchr::memchr(b'"', rest)),
            _ => (value, memchr::memchr2(b',', b'}', value)),
        };
        return std::str::from_utf8(&value[..end?]).ok();
    }
}

/// Counts the records of a pull's body by their length words.
pub(crate) fn count_records(mut body: &[u8]) -> u64 {
    let mut count = 0;
    while let Some((length, _)) = body.split_first_chunk::<4>() {
        let length = u32::from_be_bytes(*length) as usize;
        if length == 0 || length > body.len() {
            break;
        }
        body = &body[length..];
        count += 1;
    }
    count
}

/// The body of a batch send: `count` messages with the same body and properties.
pub(crate) fn batch_body(count: u32, size: usize, properties: &str) -> Bytes {
    let unit = 4 * 5 + size + 2 + properties.len();
    let mut out = BytesMut::with_capacity(unit * count as usize);
    for _ in 0..count {
        out.put_u32(unit as u32);
        out.put_bytes(0, 12);
        out.put_u32(size as u32);
        out.put_bytes(b'x', size);
        out.put_u16(properties.len() as u16);
        out.put_slice(properties.as_bytes());
    }
    out.freeze()
}

pub(crate) const MAX_FRAME: usize = MAX_FRAME_BYTES;

#[cfg(test)]
mod tests {
    use super::*;
    use mq_protocol::frame;
    use mq_protocol::header::{Header as _, SendMessage};
    use mq_protocol::ids::UnixMillis;

    #[test]
    fn patched_template_is_a_readable_request() {
        let mut header = SendMessage::new("g".into(), "t".into());
        header.born_timestamp = UnixMillis(BORN);
        header.properties = Some(format!("UNIQ_KEY\u{1}0000000000000000{KEY}\u{2}").into());
        let mut command = Command::request(310).with_body(&b"body"[..]);
        header.encode_v2(&mut command.ext);
        let mut out = Vec::new();
        RequestTemplate::signed(command, None).put(&mut out, 17, 1_795_257_704_597, 0xABC);
        let mut bytes = BytesMut::from(&out[..]);
        let frame = frame::split(&mut bytes, 1 << 20).expect("valid").expect("whole");
        let command = Command::decode(frame).expect("readable");
        assert_eq!((command.opaque, &command.body[..]), (FIRST_OPAQUE + 17, &b"body"[..]));
        let header = SendMessage::decode_v2(&command.ext).expect("complete");
        assert_eq!(header.born_timestamp, UnixMillis(1_795_257_704_597));
        let key = "UNIQ_KEY\u{1}00000000000000000000000000000ABC\u{2}";
        assert_eq!(header.properties.as_deref(), Some(key));
    }

    #[test]
    fn each_request_of_a_signed_template_has_the_signature_of_its_patched_contents() {
        let credentials = Credentials::new("bench", "secret");
        let mut header = SendMessage::new("g".into(), "t".into());
        header.born_timestamp = UnixMillis(BORN);
        header.properties = Some(format!("UNIQ_KEY\u{1}{KEY}\u{2}").into());
        let mut command = Command::request(310).with_body(&b"body"[..]);
        header.encode_v2(&mut command.ext);
        let template = RequestTemplate::signed(command, Some(&credentials));
        let mut out = Vec::new();
        for number in 0..2 {
            template.put_with(&mut out, 0, 1_795_257_704_597, number, |frame| frame[frame.len() - 1] = b'!');
        }
        let mut bytes = BytesMut::from(&out[..]);
        for _ in 0..2 {
            let frame = frame::split(&mut bytes, 1 << 20).expect("valid").expect("whole");
            let sent = Command::decode(frame).expect("readable");
            let mut expected = sent.clone();
            credentials.sign(&mut expected);
            assert_eq!(sent.ext.get(SIGNATURE_FIELD), expected.ext.get(SIGNATURE_FIELD));
        }
        assert!(bytes.is_empty());
    }

    #[test]
    fn responses_are_scanned_in_both_formats_and_garbage_is_an_error() {
        for format in [HeaderFormat::Json, HeaderFormat::Binary] {
            let mut request = Command::request(310);
            request.opaque = FIRST_OPAQUE + 3;
            request.format = format;
            let mut response = request.error(2, "busy, \"code\":9");
            mq_protocol::header::OffsetResponse { offset: mq_protocol::ids::QueueOffset(42) }.encode(&mut response.ext);
            let mut bytes = BytesMut::new();
            response.with_body(&b"xyz"[..]).encode(&mut bytes);
            let response = ResponseFrame::parse(&bytes[4..]).expect("readable");
            assert_eq!((response.code, response.slot(), response.body), (2, Some(3), &b"xyz"[..]));
            assert_eq!(response.number::<u64>("offset").expect("there"), 42);
            assert!(response.field("off").is_none() && response.error_text().starts_with("code 2 SYSTEM_BUSY: busy"));
        }
        for bad in [&b""[..], b"\0\0", b"\0\0\0\x09{}", b"\0\0\0\x02{}", b"\x07\0\0\0"] {
            assert!(ResponseFrame::parse(bad).is_err(), "{bad:?}");
        }
    }
}
