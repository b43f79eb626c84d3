//! The table of all settings in the manual, `docs/reference/settings.md`.

use super::settings::{Kind, Setting, arguments};

/// Every setting of `banyan run` as a table in Markdown, in the order of the help. A test holds the manual equal to it.
#[must_use]
pub fn manual_table() -> String {
    let mut table = String::from("| setting | meaning |\n|---|---|\n");
    for setting in arguments() {
        table.push_str(&row(&setting));
    }
    table
}

fn row(setting: &Setting) -> String {
    let usage = match setting.kind {
        Kind::Switch => setting.key.clone(),
        Kind::One | Kind::Many => format!("{} {}", setting.key, setting.value_name),
    };
    let mut meaning = escaped(&setting.help);
    if setting.kind != Kind::Switch && !setting.choices.is_empty() {
        meaning.push_str(&format!(": {}", setting.choices.join(", ")));
    }
    if let Some(default) = setting.default.first() {
        meaning.push_str(&format!(" [default: {default}]"));
    }
    if setting.is_live() {
        meaning.push_str(". **Reloaded**");
    }
    if !setting.is_in_files() {
        meaning.push_str(". **Not in files**");
    }
    format!("| `{usage}` | {meaning} |\n")
}

/// Protects the characters of a help text that would be markup in a table's cell.
fn escaped(help: &str) -> String {
    help.replace('|', "\\|").replace('*', "\\*").replace('~', "\\~")
}
