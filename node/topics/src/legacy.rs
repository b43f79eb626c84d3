//! Reads what earlier releases have stored in the files `values`, `topics-log` and `sessions`.

use crate::{Message, STAMP_STEP, Topic, Will, WillKind, claim_of, wire::Field};

/// The header of the file of retained values up to version 0.5.0. Such a file has no write-ahead log, and is otherwise the same.
pub(crate) const VALUES_HEADER: &[u8] = b"banyan-values 1\n";
/// The bit in a message's flags with which versions up to 0.5.0 have marked a will.
pub(crate) const WILL_FLAG: u8 = 16;

/// Reads the end of a message that has the [`WILL_FLAG`]. The will's kind was added to its claim.
pub(crate) fn take_will(input: &mut &[u8]) -> Option<Will> {
    let record = Topic::take(input, 0)?;
    let stamp = u64::take(input, 0)?;
    let kind = match stamp % STAMP_STEP {
        1 => WillKind::Presumed,
        2 => WillKind::Retraction,
        _ => WillKind::Confirmed,
    };
    Some(Will { record, claim: claim_of(stamp), kind })
}

/// Whether a queue entry with `version` names `value`. In the sessions of version 0.2.0, a removal has a version of its own.
pub(crate) fn is_version_of(value: &Message, version: (u64, u64)) -> bool {
    version == (value.stamp, value.id.number)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::{put_body, take_body};

    #[test]
    fn a_stored_will_keeps_its_claim_and_its_kind() {
        for (stamp, kind) in [(40, WillKind::Confirmed), (41, WillKind::Presumed), (42, WillKind::Retraction)] {
            let stored = [&b"\x15\0\x02up\0\x03off\x01r"[..], &[stamp]].concat();
            let (draft, will) = take_body(&mut &stored[..]).expect("it is whole");
            assert_eq!((draft.retain, draft.qos, &draft.payload[..]), (true, 1, &b"off"[..]));
            assert_eq!(will.as_deref(), Some(&Will { record: Topic::known("r"), claim: 40, kind }));

            let mut rewritten = Vec::new();
            put_body(&draft, will.as_deref(), &mut rewritten);
            assert_eq!(take_body(&mut &rewritten[..]), Some((draft, will)));
        }
    }
}
