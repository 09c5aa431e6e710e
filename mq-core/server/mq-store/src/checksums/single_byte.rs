//! Finds a single wrong byte from a checksum that does not match. Each possible position changes the CRC-32 in its own
//! way, so the difference of the two checksums identifies it.

/// The CRC-32 of each single byte, from a state of zero.
const TABLE: [u32; 256] = table();

const fn table() -> [u32; 256] {
    let mut table = [0; 256];
    let mut byte = 0;
    while byte < 256 {
        let mut crc = byte as u32;
        let mut bit = 0;
        while bit < 8 {
            crc = if crc & 1 == 1 { crc >> 1 ^ 0xEDB8_8320 } else { crc >> 1 };
            bit += 1;
        }
        table[byte] = crc;
        byte += 1;
    }
    table
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct WrongByte {
    pub(crate) index: usize,
    pub(crate) bits: u8,
}

/// Finds the only wrong byte among `count` bytes that have the checksum `found` instead of `expected`. Returns `None`
/// if more than one byte is wrong. Wider damage looks like a single wrong byte once in 4,000 times. The record's own
/// checksum then reveals it, unless that byte lies in the damaged body itself, because that checksum is a CRC-32 as
/// well.
pub(crate) fn wrong_byte(count: usize, found: u32, expected: u32) -> Option<WrongByte> {
    // The difference that the wrong byte made at its own position is one step back for each byte behind it.
    let mut difference = found ^ expected;
    let mut position = None;
    for index in (0..count).rev() {
        // All entries of the table have different high bytes.
        let step = TABLE.iter().position(|crc| crc >> 24 == difference >> 24)?;
        if TABLE[step] == difference {
            if position.is_some() {
                return None;
            }
            position = Some(WrongByte { index, bits: step as u8 });
        }
        difference = (difference ^ TABLE[step]) << 8 | step as u32;
    }
    position
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_single_wrong_byte_is_found_wherever_it_is() {
        let right: Vec<u8> = (0..4096_u32).map(|at| (at * at / 7) as u8).collect();
        for count in [1, 2, 100, 4096] {
            let right = &right[..count];
            for at in (0..count).step_by(count.div_ceil(50)) {
                for change in [1_u8, 0x80, 0xFF] {
                    let mut wrong = right.to_vec();
                    wrong[at] ^= change;
                    let found = crc32fast::hash(&wrong);
                    let expected = crc32fast::hash(right);
                    assert_eq!(
                        wrong_byte(count, found, expected),
                        Some(WrongByte { index: at, bits: change }),
                        "of {count}"
                    );
                }
            }
        }
    }

    #[test]
    fn wider_damage_names_no_byte() {
        let right = vec![7; 4096];
        for at in (0..3500).step_by(512) {
            let mut wrong = right.clone();
            wrong[at..at + 512].fill(0);
            assert_eq!(wrong_byte(4096, crc32fast::hash(&wrong), crc32fast::hash(&right)), None, "sector at {at}");
        }
    }
}
