//! Parses the TLS ClientHello for the record size limit that a small device requests, which rustls does not read.

use std::io;

use tokio::io::{AsyncRead, AsyncReadExt};

/// The extensions `max_fragment_length` (RFC 6066, 4) and `record_size_limit` (RFC 8449).
const MAX_FRAGMENT_LENGTH: &[u8] = &[0, 1];
const RECORD_SIZE_LIMIT: &[u8] = &[0, 28];
const HEADER_BYTES: usize = 5;
/// The smallest limit that a client may set, and the largest record, in bytes.
const RECORD_BYTES_MIN: usize = 63;
const RECORD_BYTES_MAX: usize = 1 << 14;

/// Reads the first record, or its header if it is too long for one.
pub(super) async fn read(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let mut record = vec![0; HEADER_BYTES];
    stream.read_exact(&mut record).await?;
    let length = usize::from(u16::from_be_bytes([record[3], record[4]]));
    if length <= RECORD_BYTES_MAX {
        record.resize(HEADER_BYTES + length, 0);
        stream.read_exact(&mut record[HEADER_BYTES..]).await?;
    }
    Ok(record)
}

/// The largest record, with its header and before encryption, that the ClientHello in `record` allows; `None` for no limit.
pub(super) fn record_bytes_max(record: &[u8]) -> Option<usize> {
    // The type and length of the handshake message, the version, and the random bytes.
    let mut rest = record.get(HEADER_BYTES + 4 + 2 + 32..)?;
    // The session id, the cipher suites and the compression methods.
    for length_bytes in [1, 2, 1] {
        take_vector(&mut rest, length_bytes)?;
    }
    let mut extensions = take_vector(&mut rest, 2)?;
    let mut limit = RECORD_BYTES_MAX;
    while let Some(kind) = extensions.split_off(..2) {
        match (kind, take_vector(&mut extensions, 2)?) {
            (MAX_FRAGMENT_LENGTH, [exponent @ 1..=4]) => limit = limit.min(256 << exponent),
            // In TLS 1.3 this limit counts the byte of the content type too.
            (RECORD_SIZE_LIMIT, [high, low]) => {
                limit = limit.min(usize::from(u16::from_be_bytes([*high, *low])).saturating_sub(1))
            }
            _ => {}
        }
    }
    (limit < RECORD_BYTES_MAX).then_some(HEADER_BYTES + limit.max(RECORD_BYTES_MIN))
}

fn take_vector<'a>(input: &mut &'a [u8], length_bytes: usize) -> Option<&'a [u8]> {
    let length = input.split_off(..length_bytes)?.iter().fold(0, |sum, byte| sum << 8 | usize::from(*byte));
    input.split_off(..length)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hello(extensions: &[u8]) -> Vec<u8> {
        [&[0; 43][..], &[1, 9, 0, 2, 0x13, 1, 1, 0, 0, extensions.len() as u8], extensions].concat()
    }

    #[test]
    fn the_lower_of_both_limits_holds_and_a_cut_hello_has_none() {
        assert_eq!(record_bytes_max(&hello(&[0, 10, 0, 1, 7])), None);
        assert_eq!(record_bytes_max(&hello(&[0, 10, 0, 0, 0, 1, 0, 1, 2])), Some(1029));
        assert_eq!(record_bytes_max(&hello(&[0, 28, 0, 2, 0, 0])), Some(68));
        let both = hello(&[0, 1, 0, 1, 2, 0, 28, 0, 2, 2, 1]);
        assert_eq!(record_bytes_max(&both), Some(517));
        assert!((0..both.len()).all(|length| record_bytes_max(&both[..length]).is_none()));
    }
}
