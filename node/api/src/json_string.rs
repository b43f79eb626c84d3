//! A streaming encoder of a large payload as a JSON string. It works in small steps, so that a slow client holds no copy of it.

use banyan_proto::relay::Rope;
use bytes::Bytes;
use data_encoding::BASE64;

/// The payload bytes of one step. JSON may write a byte as six.
const STEP_BYTES: usize = 16 * 1024;

/// Whether `payload` is UTF-8.
pub(super) fn is_text(payload: &Rope) -> bool {
    let mut held = Vec::new();
    for piece in payload.pieces() {
        held.extend_from_slice(piece);
        match str::from_utf8(&held) {
            Ok(_) => held.clear(),
            Err(error) if error.error_len().is_none() => drop(held.drain(..error.valid_up_to())),
            Err(_) => return false,
        }
    }
    held.is_empty()
}

/// What stands between the quotes: `payload` with escapes if it [`is_text`], and otherwise in Base64.
pub(super) fn encode(payload: Rope, is_text: bool) -> impl Iterator<Item = Bytes> + Send {
    let mut left = payload.bytes();
    let steps = payload.into_pieces().flat_map(|piece| {
        (0..piece.len()).step_by(STEP_BYTES).map(move |at| piece.slice(at..piece.len().min(at + STEP_BYTES)))
    });
    // A step may end within a character, or within three bytes of Base64.
    let mut held = Vec::new();
    steps.map(move |step| {
        held.extend_from_slice(&step);
        left -= step.len();
        let (used, encoded) = if is_text { escape(&held) } else { base64(&held, left == 0) };
        held.drain(..used);
        encoded
    })
}

/// Encodes the whole characters at the start of `bytes`. Returns their size too.
fn escape(bytes: &[u8]) -> (usize, Bytes) {
    let text = bytes.utf8_chunks().next().map_or("", |chunk| chunk.valid());
    let quoted = Bytes::from(serde_json::to_vec(text).expect("text is valid JSON"));
    (text.len(), quoted.slice(1..quoted.len() - 1))
}

/// Encodes as much of `bytes` as needs no padding, or all of them at the end. Returns their size too.
fn base64(bytes: &[u8], is_last: bool) -> (usize, Bytes) {
    let used = if is_last { bytes.len() } else { bytes.len() / 3 * 3 };
    (used, BASE64.encode(&bytes[..used]).into())
}
