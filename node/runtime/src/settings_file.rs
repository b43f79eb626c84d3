//! Reports a problem when a running node fails to reload a settings file.

use banyan_system::problems::{Kind, Problems, RESTART, Report};

/// The edit may have revoked a right, and the node's next start will fail.
const NOT_IN_FORCE: Kind = Kind::error("not_in_force");

/// Notes the outcome of reading the file that `setting` names. An `error` is a sentence that quotes no secret.
pub fn note_reading(problems: &Problems, setting: &str, error: Option<&str>) {
    note(problems, NOT_IN_FORCE, setting, error);
}

/// As [`note_reading`], for a certificate. A renewal writes its two files one after the other, so an error is reported only if it
/// persists.
pub fn note_certificate(problems: &Problems, setting: &str, error: Option<&str>) {
    note(problems, NOT_IN_FORCE.after(RESTART), setting, error);
}

fn note(problems: &Problems, kind: Kind, setting: &str, error: Option<&str>) {
    let Some(error) = error else { return problems.clear(kind, setting) };
    let text = format!("{error}; the previous contents remain in effect");
    let remedy = "fix the file, or the node will fail to start next time; settings and keys are reloaded on SIGHUP";
    problems.raise(kind, Report::new(setting, text, remedy));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_renewal_that_is_half_done_is_not_listed() {
        let problems = Problems::default();
        note_reading(&problems, "config", Some("it is broken"));
        note_certificate(&problems, "certificate", Some("it has another key"));
        let subjects: Vec<String> = problems.unlisted().into_iter().map(|problem| problem.subject).collect();
        assert_eq!(subjects, ["certificate"]);
        note_certificate(&problems, "certificate", None);
        assert_eq!((problems.list().len(), problems.unlisted().len()), (1, 0));
    }
}
