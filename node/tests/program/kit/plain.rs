//! Requests on a node's socket as nginx makes them by default: HTTP/1.0, with the whole body at once.

use std::{
    io::{BufRead, BufReader, Read, Write},
    os::unix::net::UnixStream,
};

use banyan_testkit::{LIMIT, Process};
use serde_json::Value;

/// A response whose body is still to be read.
pub(crate) struct Answer {
    head: String,
    pub(crate) body: BufReader<UnixStream>,
}

/// Sends a request, and reads the head of its response. Each of the `headers` ends with CRLF.
pub(crate) fn request(node: &Process, line: &str, headers: &str, body: &[u8]) -> Answer {
    let mut stream = UnixStream::connect(&node.socket).expect("the node listens");
    stream.set_read_timeout(Some(LIMIT)).expect("it is not zero");
    let head = format!("{line} HTTP/1.0\r\ncontent-length: {}\r\n{headers}\r\n", body.len());
    stream.write_all(&[head.as_bytes(), body].concat()).expect("it is taken");
    let mut answer = Answer { head: String::new(), body: BufReader::new(stream) };
    while !answer.head.ends_with("\r\n\r\n") {
        assert_ne!(answer.body.read_line(&mut answer.head).expect("it is answered"), 0, "{line}");
    }
    answer
}

impl Answer {
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.head.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
    }

    /// The next `count` bytes.
    pub(crate) fn bytes(&mut self, count: usize) -> Vec<u8> {
        let mut bytes = vec![0; count];
        self.body.read_exact(&mut bytes).expect("they come");
        bytes
    }

    /// The next JSON document, which must have the schema `banyan.THING/v1`. Returns its data.
    #[track_caller]
    pub(crate) fn view(&mut self, thing: &str) -> Value {
        let mut documents = serde_json::Deserializer::from_reader(&mut self.body).into_iter::<Value>();
        let mut document = documents.next().expect("one comes").expect("it is JSON");
        assert_eq!(document["schema"], format!("banyan.{thing}/v1"), "{document}");
        document["data"].take()
    }
}
