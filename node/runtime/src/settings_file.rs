//! The one problem of all files of settings that a running node reads again.

use banyan_system::problems::{Kind, Problems, Report};

/// The edit may have revoked a right, and the node's next start will fail.
const NOT_IN_FORCE: Kind = Kind::harm("not_in_force");

/// Notes the outcome of reading the file that `setting` names. An `error` is a sentence that quotes no secret.
pub fn note_reading(problems: &Problems, setting: &str, error: Option<&str>) {
    let Some(error) = error else { return problems.clear(NOT_IN_FORCE, setting) };
    let text = format!("{error}; what was read before stays in force");
    let remedy = "mend the file, or the node's next start fails; settings and keys are read again on SIGHUP";
    problems.raise(NOT_IN_FORCE, Report::new(setting, text, remedy));
}
