//! Delivery receipts: receivers keep a [`ledger`] of what their subscribers have consumed, and the origin collects the
//! receipts by repeated inquiries ([`collection`]).

pub(crate) mod collection;
pub mod ledger;
