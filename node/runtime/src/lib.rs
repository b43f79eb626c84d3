//! The running node: the tasks that carry out the decisions of [`banyan_proto`], and the [`Node`] by which programs use them.
//!
//! This crate is a part of `banyan-node`, which programs depend on. What that crate does not re-export may change in any release.

#![allow(rustdoc::private_intra_doc_links, reason = "these pages are read with their private items")]

pub mod cameras;
mod circuit;
pub mod control;
pub mod core;
mod data;
pub mod delivery;
pub mod ending;
mod event_log;
mod follower;
mod handle;
mod legacy;
pub mod logfile;
pub mod meters;
mod publisher;
pub mod resumable;
pub mod retry;
mod retrying;
mod seeds;
pub mod service;
pub mod settings_file;
mod state;
pub mod store;
mod streams;
mod subscriber;
mod taken;
pub mod topics;
mod types;
mod verified;
pub mod video;

pub use self::{
    event_log::Since,
    follower::{FollowFrom, Followed, Follower, WrittenPosition},
    handle::{
        admission::{Admission, INVITE_MAX},
        builder::Builder,
        forget::ForgetError,
        join::join,
        node::{EventStream, Node, Peer},
        wait::Condition,
    },
    publisher::{DELIVERY_PATIENCE, Publisher},
    resumable::ResumablePublisher,
    retrying::RetryingPublisher,
    streams::StreamHandle,
    subscriber::Subscriber,
    taken::Taken,
    types::{BuildError, End, Item, JoinError, MissingKey, NodeError, PublishOptions, Start, SubscribeOptions},
};
