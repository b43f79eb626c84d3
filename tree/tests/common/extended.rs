//! Rows with an extension, as they come from the wire.

use banyan_gossip::{Row, op::SignedOp};
use ciborium::Value;

/// The unsigned op of `row`, whose extension has these keys and values.
pub(crate) fn with_extension(row: &Row, extension: Vec<(Value, Value)>) -> SignedOp {
    let mut fields = Value::serialized(row).expect("a row has fields");
    fields.as_map_mut().expect("a map").push(("x".into(), Value::Map(extension)));
    let mut bytes = Vec::new();
    ciborium::into_writer(&Value::Map(vec![("r".into(), fields)]), &mut bytes).expect("written to memory");
    let mut wire = Vec::new();
    ciborium::into_writer(&(Value::Bytes(bytes), Value::Bytes(vec![0; 64])), &mut wire).expect("written to memory");
    ciborium::from_reader(&wire[..]).expect("an op and its signature")
}
