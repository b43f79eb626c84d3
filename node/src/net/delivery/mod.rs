//! Delivery as the sender sees it: receivers keep a [`ledger`] of what their subscribers have got, and the origin asks for it in
//! the rounds of a [`canvass`].

pub(crate) mod canvass;
pub(crate) mod ledger;
