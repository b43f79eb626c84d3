//! Reading and writing the values in RTMP commands (Action Message Format 0).

use bytes::BufMut;

/// Deepest nesting that is read.
const DEPTH_MAX: usize = 8;

/// An AMF0 value, limited to the types that commands need.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Value {
    Number(f64),
    Text(String),
    Object(Vec<(String, Self)>),
    Null,
}

impl Value {
    pub(super) fn text(&self) -> Option<&str> {
        if let Self::Text(text) = self { Some(text) } else { None }
    }

    /// A field of an object.
    pub(super) fn field(&self, name: &str) -> Option<&Self> {
        let Self::Object(fields) = self else { return None };
        fields.iter().find(|(field, _)| field == name).map(|(_, value)| value)
    }

    /// Builds an object whose fields are all strings.
    pub(super) fn texts(fields: &[(&str, &str)]) -> Self {
        Self::Object(fields.iter().map(|(name, text)| ((*name).to_owned(), Self::Text((*text).to_owned()))).collect())
    }
}

/// Parses all values in `bytes`. `None` if any is malformed.
pub(super) fn read(mut bytes: &[u8]) -> Option<Vec<Value>> {
    let mut values = Vec::new();
    while !bytes.is_empty() {
        values.push(value(&mut bytes, DEPTH_MAX)?);
    }
    Some(values)
}

fn value(rest: &mut &[u8], depth: usize) -> Option<Value> {
    let depth = depth.checked_sub(1)?;
    Some(match take_bytes::<1>(rest)?[0] {
        0 => Value::Number(f64::from_be_bytes(take_bytes(rest)?)),
        1 => {
            take_bytes::<1>(rest)?;
            Value::Null
        }
        2 => Value::Text(text(rest)?),
        3 => Value::Object(fields(rest, depth)?),
        5 | 6 => Value::Null,
        8 => {
            take_bytes::<4>(rest)?;
            Value::Object(fields(rest, depth)?)
        }
        10 => {
            for _ in 0..u32::from_be_bytes(take_bytes(rest)?) {
                value(rest, depth)?;
            }
            Value::Null
        }
        // A date with its time zone.
        11 => {
            take_bytes::<10>(rest)?;
            Value::Null
        }
        12 => {
            let length = u32::from_be_bytes(take_bytes(rest)?) as usize;
            let (_, behind) = rest.split_at_checked(length)?;
            *rest = behind;
            Value::Null
        }
        _ => return None,
    })
}

fn fields(rest: &mut &[u8], depth: usize) -> Option<Vec<(String, Value)>> {
    let mut fields = Vec::new();
    loop {
        let name = text(rest)?;
        if name.is_empty() && rest.first() == Some(&9) {
            take_bytes::<1>(rest)?;
            return Some(fields);
        }
        fields.push((name, value(rest, depth)?));
    }
}

fn text(rest: &mut &[u8]) -> Option<String> {
    let length = u16::from_be_bytes(take_bytes(rest)?).into();
    let (text, behind) = rest.split_at_checked(length)?;
    *rest = behind;
    Some(String::from_utf8_lossy(text).into_owned())
}

fn take_bytes<const N: usize>(rest: &mut &[u8]) -> Option<[u8; N]> {
    let (taken, behind) = rest.split_first_chunk()?;
    *rest = behind;
    Some(*taken)
}

/// Encodes `values`. Strings must be shorter than 64 KiB.
pub(super) fn write(values: &[Value]) -> Vec<u8> {
    let mut out = Vec::new();
    values.iter().for_each(|value| put(&mut out, value));
    out
}

fn put(out: &mut Vec<u8>, value: &Value) {
    match value {
        Value::Number(number) => {
            out.put_u8(0);
            out.put_f64(*number);
        }
        Value::Text(text) => {
            out.put_u8(2);
            put_text(out, text);
        }
        Value::Object(fields) => {
            out.put_u8(3);
            for (name, value) in fields {
                put_text(out, name);
                put(out, value);
            }
            out.put_slice(&[0, 0, 9]);
        }
        Value::Null => out.put_u8(5),
    }
}

fn put_text(out: &mut Vec<u8>, text: &str) {
    let text = &text.as_bytes()[..text.len().min(usize::from(u16::MAX))];
    out.put_u16(text.len() as u16);
    out.put_slice(text);
}
