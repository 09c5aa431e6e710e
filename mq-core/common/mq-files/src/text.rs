//! Reads the text files that people write. They are in UTF-8, or in UTF-16 with a byte order mark, and have any line ends.
//!
//! No error quotes the text or the path, because either may be a secret.

use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::Path;

/// It fits a list of topics that fills a frame of the protocol.
const MAX_FILE_MIB: u64 = 16;
/// It fits an access list of ten thousand accounts.
const MAX_COMMENTED_FILE_MIB: u64 = 4;
/// JSON often has a single line, so only formats with comments have this limit.
const MAX_LINE_KIB: usize = 64;
/// What the decoder makes of bytes in another encoding, and of UTF-16 without its mark.
const UNDECODABLE: [char; 2] = [char::REPLACEMENT_CHARACTER, '\0'];

/// Reads a format without comments, such as JSON or a secret. Fails if any bytes cannot be decoded.
pub fn read_text(path: &Path) -> io::Result<String> {
    read_text_from(File::open(path)?)
}

/// Reads a stream as [`read_text`] reads a file.
pub fn read_text_from(source: impl Read) -> io::Result<String> {
    let text = decode(source, MAX_FILE_MIB)?;
    reject_undecodable(text, 0)
}

/// Reads a format whose comments may be in any encoding, such as GBK. Fails if bytes that cannot be decoded have an effect on
/// the result of `parse`. Only the format's own parser can tell a comment from a `#` in a value.
pub fn read_commented_text<T: PartialEq>(path: &Path, parse: impl Fn(&str) -> T) -> io::Result<String> {
    let text = decode(File::open(path)?, MAX_COMMENTED_FILE_MIB)?;
    if let Some(index) = text.lines().position(|line| line.len() > MAX_LINE_KIB << 10) {
        return Err(invalid(format!("line {} is longer than the limit of {MAX_LINE_KIB} KiB", index + 1)));
    }
    let counts: Vec<usize> = (1..=text.matches(UNDECODABLE).count()).collect();
    if counts.is_empty() {
        return Ok(text);
    }
    let parsed = parse(&text);
    // A letter in their place changes nothing as long as they are in comments.
    let harmless = counts.partition_point(|count| parse(&text.replacen(UNDECODABLE, "x", *count)) == parsed);
    reject_undecodable(text, harmless)
}

fn decode(source: impl Read, max_mib: u64) -> io::Result<String> {
    let max_bytes = max_mib << 20;
    let mut bytes = Vec::new();
    if source.take(max_bytes + 1).read_to_end(&mut bytes)? as u64 > max_bytes {
        return Err(invalid(format!("the file is larger than the limit of {max_mib} MiB")));
    }
    let (text, _, _) = encoding_rs::UTF_8.decode(&bytes);
    // A file that `cat` has joined has the mark of each part.
    Ok(text.replace("\r\n", "\n").replace('\r', "\n").replace("\n\u{feff}", "\n"))
}

/// Fails if the text has more undecodable characters than the first `harmless` ones.
fn reject_undecodable(text: String, harmless: usize) -> io::Result<String> {
    let Some(offset) = text.match_indices(UNDECODABLE).map(|(offset, _)| offset).nth(harmless) else {
        return Ok(text);
    };
    let line = 1 + text[..offset].matches('\n').count();
    Err(invalid(format!("line {line} is not text in UTF-8: save the file as UTF-8")))
}

fn invalid(message: String) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, message)
}
