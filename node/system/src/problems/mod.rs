//! The central list of a node's problems.
//!
//! The component that detects a problem raises it here, and clears it when its cause has ended. The status, `doctor`,
//! `top`, the web UI, the metrics and the log all show this list, and judge nothing themselves.
//!
//! A component declares its kinds as constants, and gives each a row in `docs/reference/problems.md`.

mod list;

use std::{
    collections::BTreeMap,
    fmt,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use banyan_proto::views::problems::{EndedProblem, Problem, Severity};

use crate::{lock, logging, text::is_unprintable};
use list::{List, Transition};

/// The time that an orderly restart may take unnoticed. A problem with this delay is still listed within 30 s of its cause,
/// which takes some seconds to detect.
pub const RESTART: Duration = Duration::from_secs(20);

/// Maximum length of a text and of a remedy, in characters.
const TEXT_CHARS_MAX: usize = 600;

/// A kind of problem, at one level. An error and a warning about the same matter share a name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Kind {
    name: &'static str,
    severity: Severity,
    /// Whether it is a past event, which no repair ends.
    is_past: bool,
    /// Whether it blames another machine.
    is_remote: bool,
    /// How long it must last before it is listed.
    delay: Duration,
}

impl Kind {
    /// An error: something that should be running is not. It ends with its cause.
    pub const fn error(name: &'static str) -> Self {
        Self { name, severity: Severity::Error, is_past: false, is_remote: false, delay: Duration::ZERO }
    }

    /// A warning: something may be wrong, but there is no evidence of it. It ends with its cause.
    pub const fn warning(name: &'static str) -> Self {
        Self { severity: Severity::Warning, ..Self::error(name) }
    }

    /// An error that is a [past event](Self::past), such as lost data.
    pub const fn loss(name: &'static str) -> Self {
        Self::error(name).past()
    }

    /// The same kind, for a past event: it is logged whenever it is raised, and listed until it is dismissed, or for a day.
    #[must_use]
    pub const fn past(self) -> Self {
        Self { is_past: true, ..self }
    }

    /// The same kind, listed only when it has lasted for `delay`.
    #[must_use]
    pub const fn after(self, delay: Duration) -> Self {
        Self { delay, ..self }
    }

    /// The same kind, for a problem that blames another machine. Its delay does not run while the [cause is
    /// local](Problems::set_cause).
    #[must_use]
    pub const fn remote(self) -> Self {
        Self { is_remote: true, ..self }
    }

    /// The name that users see.
    pub const fn name(self) -> &'static str {
        self.name
    }
}

/// A component's description of one problem.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Report {
    subject: String,
    text: String,
    remedy: String,
}

impl Report {
    /// `subject` is a track, a peer or a path, and empty for the node. `text` is a sentence that names the subject.
    pub fn new(subject: impl fmt::Display, text: impl AsRef<str>, remedy: impl AsRef<str>) -> Self {
        Self { subject: shown(&subject.to_string()), text: shown(text.as_ref()), remedy: shown(remedy.as_ref()) }
    }
}

/// Sanitises a text. Texts quote what peers and cameras have sent, and end up in terminals.
fn shown(text: &str) -> String {
    text.chars().take(TEXT_CHARS_MAX).map(|c| if is_unprintable(c) { '?' } else { c }).collect()
}

type Hook = Arc<dyn Fn(&str) + Send + Sync>;
type Finder = Arc<dyn Fn() -> Vec<Report> + Send + Sync>;

/// A handle on the problems of a node. Clones share the list. No call blocks.
#[derive(Clone, Default)]
pub struct Problems {
    list: Arc<Mutex<List>>,
    hooks: Arc<Mutex<BTreeMap<&'static str, Hook>>>,
    finders: Arc<Mutex<BTreeMap<&'static str, (Kind, Finder)>>>,
}

impl fmt::Debug for Problems {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Problems").finish_non_exhaustive()
    }
}

impl Problems {
    /// Raises a problem. If it exists already, its texts are updated and its start time stays.
    pub fn raise(&self, kind: Kind, report: Report) {
        self.change(|list, now| list.raise(now, kind, report));
    }

    /// Ends a problem, if it exists.
    pub fn clear(&self, kind: Kind, subject: impl fmt::Display) {
        let subject = shown(&subject.to_string());
        self.change(|list, now| list.clear(now, kind, &subject));
    }

    /// Raises `reports`, and ends all other problems of their kind.
    pub fn replace(&self, kind: Kind, reports: impl IntoIterator<Item = Report>) {
        let reports = reports.into_iter().collect();
        self.change(|list, now| list.replace(now, kind, reports));
    }

    /// As [`Self::replace`] for each of `kinds`, with those of `found` that are of that kind.
    pub fn replace_all(&self, kinds: &[Kind], mut found: Vec<(Kind, Report)>) {
        for kind in kinds {
            self.replace(*kind, found.extract_if(.., |(of, _)| of == kind).map(|(_, report)| report));
        }
    }

    /// Sets the local problem that cuts the node off from all other machines, if it has one. Until that ends or is
    /// dismissed, no further [remote](Kind::remote) problem is listed.
    pub fn set_cause(&self, cause: Option<Kind>) {
        self.change(|list, _| list.set_cause(cause));
    }

    /// A guard for one problem, which is not raised yet.
    pub fn alarm(&self, kind: Kind, subject: impl fmt::Display) -> Alarm {
        Alarm { problems: self.clone(), kind, subject: subject.to_string() }
    }

    /// Registers `hook`, which is called with the subject of each problem of this kind that the user dismisses. Replaces an
    /// earlier hook.
    pub fn on_dismiss(&self, kind: Kind, hook: impl Fn(&str) + Send + Sync + 'static) {
        lock(&self.hooks).insert(kind.name, Arc::new(hook));
    }

    /// Lets the user dismiss problems of this kind that are not listed yet: `finder` returns those that exist at that moment.
    /// This is for a kind that commands warn about before it is listed. Replaces an earlier finder.
    pub fn set_dismissible(&self, kind: Kind, finder: impl Fn() -> Vec<Report> + Send + Sync + 'static) {
        let finder: Finder = Arc::new(finder);
        lock(&self.finders).insert(kind.name, (kind, finder));
    }

    /// Takes the problems of a kind off the list, or only the one about `subject`, and returns them. One whose cause lasts is
    /// listed again only after it has ended and come back.
    pub fn dismiss(&self, kind: &str, subject: Option<&str>) -> Vec<Problem> {
        let finder = lock(&self.finders).get(kind).cloned();
        let found = finder.map(|(kind, finder)| (kind, finder()));
        let dismissed = self.change(|list, now| {
            if let Some((kind, reports)) = found {
                for report in reports {
                    if subject.is_none_or(|subject| subject == report.subject) {
                        list.list_now(now, kind, report);
                    }
                }
            }
            list.dismiss(now, kind, subject)
        });
        let hook = lock(&self.hooks).get(kind).cloned();
        if let Some(hook) = hook {
            for problem in &dismissed {
                hook(&problem.subject);
            }
        }
        dismissed
    }

    /// The problems: errors before warnings, and then the oldest first.
    pub fn list(&self) -> Vec<Problem> {
        self.change(|list, now| {
            list.handle_time(now);
            list.listed(now)
        })
    }

    /// The last problems that were listed and have ended, the oldest first.
    pub fn ended(&self) -> Vec<EndedProblem> {
        self.change(|list, now| list.ended(now))
    }

    /// The problems that are not listed, because their delay has not passed or they were dismissed. Their texts say which.
    pub fn unlisted(&self) -> Vec<Problem> {
        self.change(|list, now| list.unlisted(now))
    }

    /// Logs the problems whose delay has passed, and forgets old losses. The node calls this every few seconds.
    pub fn handle_timeout(&self) {
        self.change(List::handle_time);
    }

    fn change<T>(&self, change: impl FnOnce(&mut List, Instant) -> T) -> T {
        let mut list = lock(&self.list);
        let result = change(&mut list, Instant::now());
        // Still under the lock, so that the lines of two tasks keep their order.
        for transition in list.take_transitions() {
            log(&transition);
        }
        result
    }
}

fn log(transition: &Transition) {
    match transition {
        Transition::Begun(Problem { kind, severity: Severity::Error, text, remedy, .. }) => {
            logging::warn!(problem = kind, remedy, "{text}");
        }
        Transition::Begun(Problem { kind, text, remedy, .. }) => logging::info!(problem = kind, remedy, "{text}"),
        Transition::Ended(Problem { kind, subject, since_s, .. }) => {
            logging::info!(problem = kind, subject, lasted_s = since_s, "the problem is resolved");
        }
        Transition::Dismissed(Problem { kind, subject, .. }) => {
            logging::info!(problem = kind, subject, "the problem is dismissed");
        }
    }
}

/// One problem of a task. Dropping the guard ends the problem, unless it is a [past event](Kind::past).
#[derive(Debug)]
pub struct Alarm {
    problems: Problems,
    kind: Kind,
    subject: String,
}

impl Alarm {
    /// As [`Problems::raise`].
    pub fn raise(&self, text: impl AsRef<str>, remedy: impl AsRef<str>) {
        self.problems.raise(self.kind, Report::new(&self.subject, text, remedy));
    }

    /// As [`Problems::clear`].
    pub fn clear(&self) {
        self.problems.clear(self.kind, &self.subject);
    }
}

impl Drop for Alarm {
    fn drop(&mut self) {
        if !self.kind.is_past {
            self.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DOWN: Kind = Kind::error("test_down");

    #[test]
    fn a_guard_ends_its_problem_and_texts_are_fit_for_terminals() {
        let problems = Problems::default();
        let alarm = problems.alarm(DOWN, "a\n");
        alarm.raise("gone\u{1b}[2J", "x".repeat(2 * TEXT_CHARS_MAX));
        let listed = problems.list().remove(0);
        assert_eq!((&*listed.subject, &*listed.text, listed.remedy.len()), ("a?", "gone?[2J", TEXT_CHARS_MAX));
        drop(alarm);
        assert_eq!(problems.list(), []);
    }

    #[test]
    fn what_a_finder_names_is_dismissed_without_being_listed() {
        const LATE: Kind = DOWN.after(Duration::from_hours(1));
        let problems = Problems::default();
        problems.set_dismissible(LATE, || Vec::from(["a", "b"].map(|subject| Report::new(subject, "", ""))));
        assert_eq!(problems.dismiss("test_down", Some("c")), []);
        assert_eq!(problems.dismiss("test_down", Some("a")).len(), 1);
        assert_eq!(problems.list(), []);
    }

    #[test]
    fn a_hook_hears_what_was_dismissed_and_may_use_the_list() {
        let problems = Problems::default();
        let inner = problems.clone();
        problems
            .on_dismiss(DOWN, move |subject| inner.raise(Kind::warning("test_heard"), Report::new(subject, "", "")));
        problems.replace(DOWN, ["a", "b"].map(|subject| Report::new(subject, "", "")));
        assert_eq!(problems.dismiss("test_down", Some("a")).len(), 1);
        let listed: Vec<String> = problems.list().iter().map(|it| format!("{} {}", it.kind, it.subject)).collect();
        assert_eq!(listed, ["test_down b", "test_heard a"]);
    }
}
