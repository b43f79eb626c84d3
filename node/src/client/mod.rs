//! The client of a node's [local API](banyan_api), on which the commands are built. It parses no arguments, and prints no
//! messages.
//!
//! | module | job |
//! |---|---|
//! | [`connection`], [`failure`] | requests on the node's socket, and why they fail |
//! | [`events`], [`lines`], [`trailers`] | read streaming responses |
//! | [`below`] | finds and follows the tracks below a prefix |
//! | [`publication`] | one request that publishes a track |
//! | [`reconnect`] | continues a publication on the next node |
//! | [`log`] | publishes a log file |
//! | [`runs`], [`source`] | publish a file, a camera or a program until it ends, and restart it if it fails |
//! | [`output`], `cast` | write a subscription to a target that may block, or send it as datagrams |
//! | [`transfer`] | hands a transfer to the node, and reads files for it |
//! | [`retained`] | reads the retained messages of mosquitto, and publishes them on an MQTT port |
//! | [`pipe`], [`signals`] | the process's standard input and output, and the requests to end it |

pub(crate) mod below;
#[cfg(feature = "video")]
pub(crate) mod cast;
mod connection;
pub(crate) mod events;
mod failure;
mod lines;
pub(crate) mod log;
pub(crate) mod output;
pub(crate) mod pipe;
mod publication;
pub(crate) mod reconnect;
pub(crate) mod retained;
pub(crate) mod runs;
pub(crate) mod signals;
pub(crate) mod source;
pub(crate) mod trailers;
pub(crate) mod transfer;

pub(crate) use self::{
    connection::{Client, Progress, Streamed, percent_encode},
    failure::{Exit, Failure, Outcome, cannot_print, cannot_use},
    lines::Lines,
    publication::{BodySender, Publication, end_trailer},
};
