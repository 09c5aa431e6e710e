//! Variable-length integers (LEB128), and the errors of all decoders.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DecodeError {
    Corrupt(&'static str),
    UnknownKey,
}

pub(crate) const TRUNCATED: DecodeError = DecodeError::Corrupt("it is truncated, or a length in it is wrong");

pub(crate) fn ensure(holds: bool, otherwise: &'static str) -> Result<(), DecodeError> {
    if holds { Ok(()) } else { Err(DecodeError::Corrupt(otherwise)) }
}

pub(crate) fn put_numbers<const N: usize>(out: &mut Vec<u8>, numbers: [u64; N]) {
    for mut number in numbers {
        while number >= 0x80 {
            out.push(number as u8 | 0x80);
            number >>= 7;
        }
        out.push(number as u8);
    }
}

pub(crate) struct Decoder<'b>(pub(crate) &'b [u8]);

impl<'b> Decoder<'b> {
    pub(crate) fn number(&mut self) -> Result<u64, DecodeError> {
        let mut number = 0;
        for shift in (0..64).step_by(7) {
            let byte = self.bytes(1)?[0];
            number |= u64::from(byte & 0x7F) << shift;
            if byte < 0x80 {
                return Ok(number);
            }
        }
        Err(TRUNCATED)
    }

    pub(crate) fn small(&mut self) -> Result<u32, DecodeError> {
        u32::try_from(self.number()?).map_err(|_| TRUNCATED)
    }

    /// Reads the length of a list whose items have at least `item_bytes`.
    pub(crate) fn count(&mut self, item_bytes: usize) -> Result<usize, DecodeError> {
        let count = self.small()? as usize;
        if count <= self.0.len() / item_bytes { Ok(count) } else { Err(TRUNCATED) }
    }

    pub(crate) fn bytes(&mut self, count: usize) -> Result<&'b [u8], DecodeError> {
        self.0.split_off(..count).ok_or(TRUNCATED)
    }
}

/// Reads a big-endian `u32` at `at`.
pub(crate) fn u32_at(bytes: &[u8], at: usize) -> Result<u32, DecodeError> {
    bytes.get(at..).and_then(<[u8]>::first_chunk).map(|word| u32::from_be_bytes(*word)).ok_or(TRUNCATED)
}
