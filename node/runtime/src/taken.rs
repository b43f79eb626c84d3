//! A zero-copy item that a local reader takes from a track's ring buffer.

use banyan_proto::relay::Rope;

/// The next item `T` of a reader. An object stays in that buffer, so that any number of slow readers cost no more than one.
#[derive(Debug)]
pub enum Taken<T> {
    /// An object, with its id.
    Object(u64, Rope),
    /// Any item but an object.
    Other(T),
}
