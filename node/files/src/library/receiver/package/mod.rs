//! Jobs on a package that an author shares: fetches, checks and updates it as a whole.

mod checking;
mod fetch;
mod update;

pub(crate) use self::checking::verify;
