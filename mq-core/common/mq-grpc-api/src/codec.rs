//! The codec of the generated code: prost's, with smaller buffers and a limit for the entries of a message.

use std::marker::PhantomData;

use prost::bytes::Buf;
use prost::{Message, Name};
use tonic::Status;
use tonic::codec::{BufferSettings, Codec, DecodeBuf, Decoder};
use tonic_prost::{ProstDecoder, ProstEncoder};

use crate::entry_limit::check_entries;

/// Each call allocates this much for each direction, and a buffer grows when a message needs more. An idle consumer
/// keeps two calls open, for which tonic's default of 8 KiB would cost 24 KiB.
const INITIAL_BUFFER_BYTES: usize = 512;
/// A stream packs the messages that are ready into one buffer, up to this size. This is tonic's default.
const PACKED_BYTES: usize = 32 * 1024;

pub(crate) struct SmallBufferCodec<T, U>(PhantomData<(T, U)>);

impl<T, U> Default for SmallBufferCodec<T, U> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<T: Message + Send + 'static, U: Name + Default + Send + 'static> Codec for SmallBufferCodec<T, U> {
    type Encode = T;
    type Decode = U;
    type Encoder = ProstEncoder<T>;
    type Decoder = LimitedDecoder<U>;

    fn encoder(&mut self) -> Self::Encoder {
        ProstEncoder::new(BufferSettings::new(INITIAL_BUFFER_BYTES, PACKED_BYTES))
    }

    fn decoder(&mut self) -> Self::Decoder {
        LimitedDecoder(ProstDecoder::new(BufferSettings::new(INITIAL_BUFFER_BYTES, PACKED_BYTES)))
    }
}

pub(crate) struct LimitedDecoder<U>(ProstDecoder<U>);

impl<U: Name + Default> Decoder for LimitedDecoder<U> {
    type Item = U;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<U>, Status> {
        // tonic has the whole message in one chunk.
        check_entries::<U>(buffer.chunk())?;
        // prost's codec says INTERNAL, which would blame the receiver.
        self.0.decode(buffer).map_err(|malformed| Status::invalid_argument(malformed.message()))
    }

    fn buffer_settings(&self) -> BufferSettings {
        self.0.buffer_settings()
    }
}
