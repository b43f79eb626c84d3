//! The machines of a transfer in randomised worlds.

mod receiver;
mod sender;

fn seeds() -> banyan_testkit::Seeds {
    banyan_testkit::seeds(0..500)
}
