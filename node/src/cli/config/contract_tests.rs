//! Checks the table of all settings in the manual. `BANYAN_WRITE_SCHEMAS=1` writes it instead.

use std::{env, fs};

use clap::{Args, Command};

use super::settings::{Kind, Setting, arguments};
use crate::cli::run::Run;

#[test]
fn the_list_of_settings_is_current() {
    const PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/settings.md");
    const MARK: &str = "<!-- generated -->\n";
    let page = fs::read_to_string(PATH).expect("the page is there");
    let (introduction, _) = page.split_once(MARK).expect("the page marks where its table begins");
    let current = format!("{introduction}{MARK}\n{}", table());
    if env::var_os("BANYAN_WRITE_SCHEMAS").is_some() {
        return fs::write(PATH, current).expect("it can be written");
    }
    assert!(page == current, "{PATH} is out of date: run this test with BANYAN_WRITE_SCHEMAS=1");
}

/// Every setting of `banyan run` as a table in Markdown, in the order of the help.
fn table() -> String {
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
    let choices = choices(setting);
    if setting.kind != Kind::Switch && !choices.is_empty() {
        meaning.push_str(&format!(": {}", choices.join(", ")));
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

/// The values that a setting takes, if they are a fixed set.
fn choices(setting: &Setting) -> Vec<String> {
    let run = Run::augment_args(Command::new("run"));
    let flag = run.get_arguments().find(|flag| flag.get_long() == Some(&setting.key)).expect("a setting is a flag");
    flag.get_possible_values().iter().map(|value| value.get_name().to_owned()).collect()
}

/// Protects the characters of a help text that would be markup in a table's cell.
fn escaped(help: &str) -> String {
    help.replace('|', "\\|").replace('*', "\\*").replace('~', "\\~")
}
