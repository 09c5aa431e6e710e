//! Compressed bodies. Brokers store bodies as sent. Only clients and edges inflate them, up to a limit.

use std::io::{self, Read};

use bytes::Bytes;
use flate2::Compression;
use flate2::read::{GzDecoder, ZlibDecoder, ZlibEncoder};
use ruzstd::decoding::StreamingDecoder;

use crate::sys_flag;

/// Java's default level.
const ZLIB_LEVEL: u32 = 5;

#[derive(Debug, thiserror::Error)]
pub enum InflateError {
    #[error("the body inflates beyond the limit of {limit} bytes")]
    TooLarge { limit: usize },
    #[error("the compressed body is damaged: {0}")]
    Damaged(#[from] io::Error),
    #[error("unknown compression in sys flag {0:#x}")]
    UnknownCodec(i32),
}

#[must_use]
pub fn deflate_zlib(body: &[u8]) -> Bytes {
    let mut out = Vec::with_capacity(body.len() / 2);
    ZlibEncoder::new(body, Compression::new(ZLIB_LEVEL)).read_to_end(&mut out).expect("memory takes what it reads");
    out.into()
}

/// Returns the original body. Inflates it if the sys flag says that it is compressed.
pub fn inflate(flags: i32, body: &Bytes, limit: usize) -> Result<Bytes, InflateError> {
    if flags & sys_flag::COMPRESSED == 0 {
        return Ok(body.clone());
    }
    match flags & sys_flag::CODEC_MASK {
        // Apache's proxy stores the gzip of a gRPC producer without a codec.
        0x000 => inflate_gzip_or_zlib(body, limit),
        0x300 => inflate_zlib(body, limit),
        0x100 => read_limited(lz4_flex::frame::FrameDecoder::new(&body[..]), limit),
        0x200 => read_limited(StreamingDecoder::new(&body[..]).map_err(io::Error::other)?, limit),
        _ => Err(InflateError::UnknownCodec(flags)),
    }
}

/// Inflates a zlib stream inside a protocol body, such as a compressed registration.
pub fn inflate_zlib(bytes: &[u8], limit: usize) -> Result<Bytes, InflateError> {
    read_limited(ZlibDecoder::new(bytes), limit)
}

/// Inflates a body that a gRPC client calls GZIP. The official C++ client sends a zlib stream under that name.
pub fn inflate_gzip_or_zlib(bytes: &[u8], limit: usize) -> Result<Bytes, InflateError> {
    const GZIP_MAGIC: [u8; 2] = [0x1F, 0x8B];
    if bytes.starts_with(&GZIP_MAGIC) { read_limited(GzDecoder::new(bytes), limit) } else { inflate_zlib(bytes, limit) }
}

fn read_limited(reader: impl Read, limit: usize) -> Result<Bytes, InflateError> {
    let mut out = Vec::new();
    reader.take(limit as u64 + 1).read_to_end(&mut out)?;
    if out.len() > limit { Err(InflateError::TooLarge { limit }) } else { Ok(out.into()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bodies_inflate_up_to_the_limit_and_not_beyond() {
        let body: String = (0..400).map(|n| format!("order {n} of user {}; ", n * 7919 % 1000)).collect();
        let lz4 = {
            let mut encoder = lz4_flex::frame::FrameEncoder::new(Vec::new());
            io::Write::write_all(&mut encoder, body.as_bytes()).expect("memory");
            encoder.finish().expect("memory")
        };
        // Written by `ZstdOutputStream` of zstd-jni 1.5.2, which the Java client compresses with.
        let zstd = Bytes::from_static(include_bytes!("compression_java.zst"));
        let packed_bodies = [
            (0x000, deflate_zlib(body.as_bytes())),
            (0x300, deflate_zlib(body.as_bytes())),
            (0x100, lz4.into()),
            (0x200, zstd),
        ];
        for (codec, packed) in packed_bodies {
            let flags = sys_flag::COMPRESSED | codec;
            let fits = body.len();
            let too_small = body.len() - 1;
            assert_eq!(inflate(flags, &packed, fits).expect("fits"), body);
            assert!(
                matches!(inflate(flags, &packed, too_small), Err(InflateError::TooLarge { limit }) if limit == too_small)
            );
            assert!(inflate(flags, &packed.slice(..packed.len() / 2), fits).is_err(), "half of {codec:#x}");
        }
        assert!(matches!(inflate(0x701, &Bytes::new(), 1), Err(InflateError::UnknownCodec(_))));
    }
}
