use bytes::{BufMut, Bytes};
use proptest::{collection::vec, prelude::*, sample::Index};

use super::{
    amf::{self, Value},
    *,
};
use crate::remux::Kind;

/// A message in chunks of 128 bytes.
fn message(chunk_stream: u8, kind: u8, time_ms: u32, body: &[u8]) -> Vec<Vec<u8>> {
    let mut first = vec![chunk_stream];
    first.put_slice(&time_ms.to_be_bytes()[1..]);
    first.put_slice(&(body.len() as u32).to_be_bytes()[1..]);
    first.put_slice(&[kind, 1, 0, 0, 0]);
    let heads = std::iter::once(first).chain(std::iter::repeat(vec![0xC0 | chunk_stream]));
    heads.zip(body.chunks(128)).map(|(head, body)| [&head, body].concat()).collect()
}

fn command(name: &str, values: &[Value]) -> Vec<u8> {
    let values = [&[Value::Text(name.to_owned()), Value::Number(1.0)], values].concat();
    message(3, 20, 0, &amf::write(&values)).concat()
}

/// The bytes of an encoder that publishes one picture and some audio without waiting for answers.
fn pushed() -> Vec<u8> {
    let mut sent = vec![3];
    sent.resize(1 + 2 * 1536, 7);
    sent.extend(command("connect", &[Value::texts(&[("app", "live"), ("type", "nonprivate")])]));
    sent.extend(command("createStream", &[Value::Null]));
    sent.extend(command("publish", &[Value::Null, Value::Text("cam/1".to_owned()), Value::Text("live".to_owned())]));
    let (video, sound) = (message(4, 9, 40, &[1; 300]), message(6, 8, 42, &[2; 200]));
    let mixed = [&video[0], &sound[0], &video[1], &sound[1], &video[2]];
    sent.extend(mixed.into_iter().flatten());
    sent.extend(command("deleteStream", &[Value::Null, Value::Number(1.0)]));
    sent
}

fn asked(sent: &[u8], sizes: &[usize]) -> Result<Vec<EncoderEvent>, RtmpError> {
    let (mut session, mut asks, mut rest) = (Session::default(), Vec::new(), sent);
    for size in sizes.iter().copied().chain([usize::MAX]) {
        let (read, behind) = rest.split_at(size.min(rest.len()));
        session.push(read)?;
        asks.extend(std::iter::from_fn(|| session.next()));
        rest = behind;
    }
    Ok(asks)
}

#[test]
fn encoder_says_what_it_publishes_and_interleaved_messages_stay_apart() {
    let expected = [
        EncoderEvent::Publish("live/cam/1".to_owned()),
        EncoderEvent::Media { kind: Kind::Sound, time_ms: 42, body: Bytes::from(vec![2; 200]) },
        EncoderEvent::Media { kind: Kind::Video, time_ms: 40, body: Bytes::from(vec![1; 300]) },
        EncoderEvent::End,
    ];
    assert_eq!(asked(&pushed(), &[]), Ok(expected.to_vec()));
}

#[test]
fn extended_time_may_be_repeated_in_each_chunk_or_not() {
    let time_ms = 0x0100_0002_u32;
    let extended = time_ms.to_be_bytes();
    for repeated in [&extended[..], &[]] {
        let mut sent = vec![3; 1 + 2 * 1536];
        for (at, chunk) in message(4, 9, 0xFF_FFFF, &[5; 300]).iter().enumerate() {
            let (head, data) = chunk.split_at(if at == 0 { 12 } else { 1 });
            sent.extend([head, if at == 0 { &extended } else { repeated }, data].concat());
        }
        for sizes in [&[][..], &[1; 4000]] {
            assert_eq!(
                asked(&sent, sizes),
                Ok(vec![EncoderEvent::Media { kind: Kind::Video, time_ms, body: vec![5; 300].into() }])
            );
        }
    }
}

#[test]
fn aggregate_message_is_taken_apart() {
    let tag = |kind: u8, time_ms: u8| [kind, 0, 0, 1, 0, 0, time_ms, 0, 0, 0, 0, kind, 0, 0, 0, 12];
    let sent = [vec![3; 1 + 2 * 1536], message(4, 22, 1000, &[tag(9, 10), tag(8, 30)].concat()).concat()].concat();
    let expected = [
        EncoderEvent::Media { kind: Kind::Video, time_ms: 1000, body: vec![9].into() },
        EncoderEvent::Media { kind: Kind::Sound, time_ms: 1020, body: vec![8].into() },
    ];
    assert_eq!(asked(&sent, &[]), Ok(expected.to_vec()));
}

#[test]
fn what_is_no_rtmp_is_known_at_once() {
    assert_eq!(asked(b"GET / HTTP/1.1\r\n", &[]), Err(RtmpError::Handshake));
}

#[test]
fn nested_values_end_somewhere() {
    let nested = [10, 0, 0, 0, 1].repeat(100_000);
    assert_eq!(amf::read(&nested), None);
}

#[test]
fn commands_have_a_size_limit() {
    let sent = |values| [vec![3; 1 + 2 * 1536], command("connect", &vec![Value::Null; values])].concat();
    assert_eq!([asked(&sent(60_000), &[]), asked(&sent(70_000), &[])], [Ok(Vec::new()), Err(RtmpError::TooLarge)]);
}

proptest! {
    #[test]
    fn asks_do_not_depend_on_reads(sizes in vec(0usize..700, 0..20)) {
        prop_assert_eq!(asked(&pushed(), &sizes), asked(&pushed(), &[]));
    }

    #[test]
    fn whatever_comes_is_taken_without_a_panic(
        changes in vec((any::<Index>(), any::<u8>()), 0..12),
        sizes in vec(0usize..700, 0..20),
    ) {
        let mut sent = pushed();
        changes.iter().for_each(|(at, byte)| *at.get_mut(&mut sent[1 + 2 * 1536..]) = *byte);
        let _ = asked(&sent, &sizes);
    }
}
