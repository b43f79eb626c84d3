//! CBOR encoding of the library's records and responses.

use serde::Serialize;

/// `record` as CBOR.
pub fn encode(record: &(impl Serialize + ?Sized)) -> Vec<u8> {
    let mut bytes = Vec::new();
    ciborium::into_writer(record, &mut bytes).expect("writing to memory does not fail");
    bytes
}
