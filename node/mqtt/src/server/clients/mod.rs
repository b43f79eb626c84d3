//! The life of a client on this server, from CONNECT to the end of its session.
//!
//! | part | handles |
//! |---|---|
//! | [`connect`] | CONNECT |
//! | [`requests`] | all later packets of the client |
//! | [`deliver`] | the messages to the client |
//! | [`rights`] | a change of the settings of access |
//! | [`ending`] | the ends of connections and sessions |
//! | [`abandoned`] | the sessions of absent clients, when room is needed |

mod abandoned;
mod connect;
mod deliver;
mod ending;
mod requests;
mod rights;

pub(super) use self::{abandoned::FREE_SHARE, connect::Waiting};
