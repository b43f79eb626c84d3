//! The state machine of the problem list: when a problem is listed (shown to the user), and when it ends. Time is an argument.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::{Duration, Instant},
};

use banyan_gossip::sort;
use banyan_proto::views::problems::{EndedProblem, Problem, Severity};

use super::{Kind, Report};

/// How long a past event, such as lost data, is listed after it was last raised: long enough to be found on the next morning.
const LOSS_LIFE: Duration = Duration::from_hours(24);
/// Maximum number of problems of one kind that are kept, each of at most 8 KiB. Further ones are dropped.
const KEPT_MAX: usize = 1024;
/// Maximum number of problems of one kind that are shown. One more entry counts the others.
const SHOWN_MAX: usize = 64;
/// Maximum number of ended problems that are kept.
const ENDED_MAX: usize = 64;

/// A change that belongs in the log.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Transition {
    Begun(Problem),
    Ended(Problem),
    Dismissed(Problem),
}

#[derive(Debug, Default)]
pub(super) struct List {
    /// By the kind, and then by the subject.
    entries: BTreeMap<(&'static str, Severity), BTreeMap<String, Entry>>,
    /// The local problem, if any, that explains the problems with other machines.
    cause: Option<Kind>,
    transitions: Vec<Transition>,
    /// The last listed problems that have ended, each with its number and the time of its end.
    ended: VecDeque<(u64, Entry, Instant)>,
}

#[derive(Debug)]
struct Entry {
    kind: Kind,
    report: Report,
    since: Instant,
    /// When it was last raised.
    raised: Instant,
    state: State,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    /// It is listed at this time.
    Pending(Instant),
    Listed,
    Dismissed,
}

const fn key(kind: Kind) -> (&'static str, Severity) {
    (kind.name, kind.severity)
}

impl List {
    pub(super) const fn set_cause(&mut self, cause: Option<Kind>) {
        self.cause = cause;
    }

    fn has_cause(&self) -> bool {
        let Some(entries) = self.cause.and_then(|cause| self.entries.get(&key(cause))) else { return false };
        entries.values().any(|entry| entry.state != State::Dismissed)
    }

    pub(super) fn raise(&mut self, now: Instant, kind: Kind, report: Report) {
        let has_cause = self.has_cause();
        let entries = self.entries.entry(key(kind)).or_default();
        if entries.len() >= KEPT_MAX && !entries.contains_key(&report.subject) {
            return;
        }
        let state = State::Pending(now + kind.delay);
        let fresh = || Entry { kind, report: report.clone(), since: now, raised: now, state };
        let entry = entries.entry(report.subject.clone()).or_insert_with(fresh);
        entry.report = report;
        entry.raised = now;
        if kind.is_past {
            // Each further loss is logged again.
            entry.state = State::Pending(entry.since + kind.delay);
        }
        self.transitions.extend(entry.list_if_due(now, has_cause));
    }

    pub(super) fn clear(&mut self, now: Instant, kind: Kind, subject: &str) {
        if let Some(entry) = self.entries.get_mut(&key(kind)).and_then(|entries| entries.remove(subject))
            && entry.state == State::Listed
        {
            self.transitions.push(Transition::Ended(entry.view(now)));
            let number = self.ended.back().map_or(0, |(last, ..)| last + 1);
            if self.ended.len() == ENDED_MAX {
                self.ended.pop_front();
            }
            self.ended.push_back((number, entry, now));
        }
    }

    pub(super) fn ended(&self, now: Instant) -> Vec<EndedProblem> {
        let view = |(number, entry, end): &(u64, Entry, Instant)| EndedProblem {
            number: *number,
            problem: entry.view(now),
            lasted_s: end.saturating_duration_since(entry.since).as_secs(),
        };
        self.ended.iter().map(view).collect()
    }

    pub(super) fn replace(&mut self, now: Instant, kind: Kind, reports: Vec<Report>) {
        let lasting: BTreeSet<&String> = reports.iter().map(|report| &report.subject).collect();
        let known = self.entries.get(&key(kind)).into_iter().flat_map(BTreeMap::keys);
        let ended: Vec<String> = known.filter(|subject| !lasting.contains(subject)).cloned().collect();
        for subject in ended {
            self.clear(now, kind, &subject);
        }
        for report in reports {
            self.raise(now, kind, report);
        }
    }

    /// Lists a problem without its delay, so that it can be dismissed.
    pub(super) fn list_now(&mut self, now: Instant, kind: Kind, report: Report) {
        let subject = report.subject.clone();
        self.raise(now, kind, report);
        if let Some(entry) = self.entries.get_mut(&key(kind)).and_then(|entries| entries.get_mut(&subject)) {
            entry.state = State::Listed;
        }
    }

    pub(super) fn dismiss(&mut self, now: Instant, kind: &str, subject: Option<&str>) -> Vec<Problem> {
        self.handle_time(now);
        let mut dismissed = Vec::new();
        for (_, entries) in self.entries.iter_mut().filter(|((name, _), _)| *name == kind) {
            for entry in entries.values_mut() {
                if entry.state == State::Listed && subject.is_none_or(|subject| subject == entry.report.subject) {
                    entry.state = State::Dismissed;
                    dismissed.push(entry.view(now));
                }
            }
            entries.retain(|_, entry| !(entry.kind.is_past && entry.state == State::Dismissed));
        }
        self.transitions.extend(dismissed.iter().cloned().map(Transition::Dismissed));
        dismissed
    }

    pub(super) fn handle_time(&mut self, now: Instant) {
        let has_cause = self.has_cause();
        for entries in self.entries.values_mut() {
            entries.retain(|_, entry| !entry.kind.is_past || now < entry.raised + LOSS_LIFE);
            self.transitions.extend(entries.values_mut().filter_map(|entry| entry.list_if_due(now, has_cause)));
        }
    }

    pub(super) fn listed(&self, now: Instant) -> Vec<Problem> {
        let mut problems = Vec::new();
        for entries in self.entries.values() {
            let mut listed: Vec<&Entry> = entries.values().filter(|entry| entry.state == State::Listed).collect();
            sort::by_key(&mut listed, |entry| entry.since);
            problems.extend(listed.iter().take(SHOWN_MAX).map(|entry| (entry.since, entry.view(now))));
            if let Some(next) = listed.get(SHOWN_MAX) {
                let text = format!("{} more of the kind {}", listed.len() - SHOWN_MAX, next.kind.name);
                let remedy = "the log names them".to_owned();
                problems.push((next.since, Problem { subject: "…".to_owned(), text, remedy, ..next.view(now) }));
            }
        }
        sort::by_key(&mut problems, |(since, problem)| (problem.severity, *since));
        problems.into_iter().map(|(_, problem)| problem).collect()
    }

    pub(super) fn unlisted(&self, now: Instant) -> Vec<Problem> {
        let mut problems = Vec::new();
        for entries in self.entries.values() {
            for entry in entries.values().filter(|entry| entry.state != State::Listed).take(SHOWN_MAX) {
                let mut problem = entry.view(now);
                let why = if entry.state == State::Dismissed { "dismissed" } else { "not listed" };
                problem.text += &format!(" (for {} s; {why})", problem.since_s);
                problems.push(problem);
            }
        }
        problems
    }

    pub(super) fn take_transitions(&mut self) -> Vec<Transition> {
        std::mem::take(&mut self.transitions)
    }
}

impl Entry {
    fn list_if_due(&mut self, now: Instant, has_cause: bool) -> Option<Transition> {
        let State::Pending(due) = self.state else { return None };
        if has_cause && self.kind.is_remote {
            // After the local cause has ended, a remote problem gets its whole delay again to clear.
            self.state = State::Pending(now + self.kind.delay);
            return None;
        }
        if now < due {
            return None;
        }
        self.state = State::Listed;
        Some(Transition::Begun(self.view(now)))
    }

    fn view(&self, now: Instant) -> Problem {
        let Report { subject, text, mut remedy } = self.report.clone();
        if self.kind.is_past {
            remedy += &format!("; then `banyan dismiss {}`", self.kind.name);
        }
        Problem {
            kind: self.kind.name.to_owned(),
            subject,
            severity: self.kind.severity,
            text,
            remedy,
            since_s: now.saturating_duration_since(self.since).as_secs(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const DOWN: Kind = Kind::error("test_down").after(Duration::from_secs(10));
    const MAYBE: Kind = Kind::warning("test_maybe");
    const LOST: Kind = Kind::loss("test_lost");

    fn report(subject: impl std::fmt::Display) -> Report {
        Report::new(subject, "text", "remedy")
    }

    fn subjects(list: &mut List, now: Instant) -> Vec<String> {
        list.handle_time(now);
        list.listed(now).into_iter().map(|problem| problem.subject).collect()
    }

    #[test]
    fn what_ends_within_its_delay_is_never_seen_and_what_lasts_is_told_once() {
        let (start, mut list) = (Instant::now(), List::default());
        list.replace(start, DOWN, vec![report("short"), report("long")]);
        for second in 9..20 {
            list.replace(start + SECOND * second, DOWN, vec![report("long")]);
            assert_eq!(subjects(&mut list, start + SECOND * second).len(), usize::from(second >= 10));
            assert_eq!(list.unlisted(start).len(), usize::from(second < 10));
        }
        list.replace(start + SECOND * 20, DOWN, Vec::new());
        let transitions = list.take_transitions();
        std::assert_matches!(&transitions[..], [Transition::Begun(a), Transition::Ended(b)] if a.since_s == 10 && b.since_s == 20);
    }

    #[test]
    fn the_last_listed_problems_are_remembered_after_their_end() {
        let (start, mut list, second) = (Instant::now(), List::default(), Duration::from_secs(1));
        for kind in [Kind::error("test_listed"), Kind::error("test_brief").after(9 * second)] {
            for _ in 0..=ENDED_MAX {
                list.raise(start, kind, Report::new("", "", ""));
                list.clear(start + 2 * second, kind, "");
            }
        }
        let ended = list.ended(start + 5 * second);
        assert!(ended.len() == ENDED_MAX && ended.iter().all(|it| it.problem.kind == "test_listed"));
        assert_eq!((ended[0].number, ended[0].problem.since_s, ended[0].lasted_s), (1, 5, 2));
    }

    #[test]
    fn a_dismissed_problem_comes_back_only_with_a_new_cause() {
        let (now, mut list) = (Instant::now(), List::default());
        for kind in [MAYBE, LOST] {
            list.raise(now, kind, report(kind.name));
            assert_eq!(list.dismiss(now, kind.name, Some("other")), []);
            assert_eq!(list.dismiss(now, kind.name, None).len(), 1);
            assert!(subjects(&mut list, now).is_empty());
            list.raise(now, kind, report(kind.name));
        }
        assert_eq!(subjects(&mut list, now), ["test_lost"]);
        list.clear(now, MAYBE, "test_maybe");
        list.raise(now, MAYBE, report("test_maybe"));
        assert_eq!(subjects(&mut list, now), ["test_lost", "test_maybe"], "harm comes first");
    }

    #[test]
    fn a_cause_hides_what_begins_after_it_until_it_has_ended_or_is_dismissed() {
        const CUT: Kind = Kind::error("test_cut");
        for is_dismissed in [false, true] {
            let (start, mut list) = (Instant::now(), List::default());
            let at = |seconds: u32| start + SECOND * seconds;
            list.raise(start, DOWN.remote(), report("earlier"));
            list.handle_time(at(10));
            list.raise(at(11), DOWN.remote(), report("consequence"));
            list.raise(at(12), CUT, report("cut"));
            list.set_cause(Some(CUT));
            list.raise(at(13), MAYBE, report("local"));
            assert_eq!(subjects(&mut list, at(60)), ["earlier", "cut", "local"]);
            if is_dismissed {
                list.dismiss(at(60), "test_cut", None);
                assert!(list.unlisted(at(60)).iter().any(|problem| problem.text.ends_with("dismissed)")));
            } else {
                list.clear(at(60), CUT, "cut");
            }
            assert_eq!(subjects(&mut list, at(69)), ["earlier", "local"]);
            assert_eq!(subjects(&mut list, at(70)), ["earlier", "consequence", "local"]);
        }
    }

    #[test]
    fn a_dismissed_doubt_is_listed_again_as_harm() {
        const WORSE: Kind = Kind::error("test_maybe");
        let (now, mut list) = (Instant::now(), List::default());
        list.raise(now, MAYBE, report("a"));
        list.dismiss(now, "test_maybe", None);
        list.replace(now, WORSE, vec![report("a")]);
        list.replace(now, MAYBE, vec![report("b")]);
        assert_eq!(subjects(&mut list, now), ["a", "b"]);
        assert_eq!(list.dismiss(now, "test_maybe", None).len(), 2);
    }

    #[test]
    fn a_loss_stays_for_a_day_after_the_last_one() {
        let (start, mut list) = (Instant::now(), List::default());
        list.raise(start, LOST, report("a"));
        list.raise(start + SECOND, LOST, report("a"));
        assert_eq!(list.take_transitions().len(), 2);
        assert_eq!(subjects(&mut list, start + LOSS_LIFE), ["a"]);
        assert!(subjects(&mut list, start + LOSS_LIFE + SECOND).is_empty());
    }

    #[test]
    fn a_flood_of_one_kind_is_bounded_and_hides_no_other() {
        let (now, mut list) = (Instant::now(), List::default());
        list.replace(now, MAYBE, (0..2 * KEPT_MAX).map(report).collect());
        list.raise(now, LOST, report("a"));
        let listed = list.listed(now);
        assert_eq!((listed.len(), &*listed[0].kind), (SHOWN_MAX + 2, "test_lost"));
        assert!(listed[SHOWN_MAX + 1].text.starts_with(&format!("{} more", KEPT_MAX - SHOWN_MAX)));
    }
}
