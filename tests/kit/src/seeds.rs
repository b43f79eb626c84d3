//! The seeds of randomised tests.

use std::{env, ops::Range, thread};

/// The seeds that a test runs: `usual`, unless `BANYAN_SEEDS` names one seed (`7`) or a range without its end (`0..1000`).
///
/// # Panics
/// If the variable is set to anything else, or to an empty range, with which a test would check nothing.
pub fn seeds(usual: impl IntoIterator<Item = u64, IntoIter: Send + 'static>) -> Seeds {
    let remaining: Box<dyn Iterator<Item = u64> + Send> = match env::var_os("BANYAN_SEEDS") {
        Some(text) => match text.to_str().and_then(parse) {
            Some(named) => Box::new(named),
            None => panic!("BANYAN_SEEDS is {text:?}, but must be one seed or FIRST..END"),
        },
        None => Box::new(usual.into_iter()),
    };
    Seeds { remaining, current: None }
}

/// As [`seeds`], with `count` usual seeds that differ from run to run.
pub fn fresh_seeds(count: u64) -> Seeds {
    let first = fastrand::u64(..1 << 32);
    seeds(first..first + count)
}

/// An iterator over seeds. If the test fails inside the loop, it prints how to repeat the failing seed.
pub struct Seeds {
    remaining: Box<dyn Iterator<Item = u64> + Send>,
    current: Option<u64>,
}

impl Iterator for Seeds {
    type Item = u64;

    fn next(&mut self) -> Option<u64> {
        self.current = self.remaining.next();
        self.current
    }
}

impl Drop for Seeds {
    fn drop(&mut self) {
        if let Some(seed) = self.current
            && thread::panicking()
        {
            eprintln!("repeat this failure with BANYAN_SEEDS={seed}");
        }
    }
}

impl std::fmt::Debug for Seeds {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Seeds").field("current", &self.current).finish_non_exhaustive()
    }
}

fn parse(text: &str) -> Option<Range<u64>> {
    let Some((first, end)) = text.split_once("..") else {
        let seed: u64 = text.parse().ok()?;
        return Some(seed..seed.checked_add(1)?);
    };
    let range = first.parse().ok()?..end.parse().ok()?;
    (!range.is_empty()).then_some(range)
}

#[cfg(test)]
mod tests {
    use super::parse;

    #[test]
    fn a_number_is_one_seed_and_a_range_excludes_its_end() {
        assert_eq!(parse("7"), Some(7..8));
        assert_eq!(parse("0..1000"), Some(0..1000));
    }

    #[test]
    fn text_that_names_no_seed_is_refused() {
        for text in ["", "many", "5..5", "9..1", "..5", "1..=5", "-1", "18446744073709551615"] {
            assert_eq!(parse(text), None, "{text}");
        }
    }
}
