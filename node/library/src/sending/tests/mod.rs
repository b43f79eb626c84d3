//! The machines of a sending in drawn worlds. `BANYAN_SEEDS=0..100000` runs other seeds than the first 500.

mod receiver;
mod sender;

use std::ops::Range;

fn seeds() -> Range<u64> {
    let Ok(text) = std::env::var("BANYAN_SEEDS") else { return 0..500 };
    let (first, end) = text.split_once("..").unwrap_or(("0", &text));
    first.parse().expect("a number")..end.parse().expect("a number")
}
