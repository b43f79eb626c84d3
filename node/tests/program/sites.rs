//! Sites as people see them: the setting, the routes, the commands and the page.

use banyan_testkit::{eventually, has_browser};
use serde_json::{Value, json};

use crate::kit::{fleet::Fleet, webdriver::Browser};

/// A name that must stay text everywhere.
const ODD: &str = "<b>Süd & \"Ost\"";

fn fleet() -> Fleet {
    Fleet::in_sites(&["north", "north", "annex", "annex", ODD, ODD])
}

fn text(fleet: &Fleet, at: usize, line: &str) -> String {
    String::from_utf8(fleet.command(at, line).output().expect("it runs").stdout).expect("it is text")
}

#[test]
fn commands_group_nodes_by_site_and_show_the_links() {
    let fleet = fleet();
    let status = eventually("a link to each other site", || {
        Some(text(&fleet, 0, "status")).filter(|text| text.contains("→ annex") && text.contains(&format!("→ {ODD}")))
    });
    let row = |name| status.lines().find(|line| line.starts_with(name)).map(|line| line.split_whitespace().collect());
    assert_eq!(row("north (here)"), Some(vec!["north", "(here)", "name", "2", "n0", "n1"]), "{status}");
    let tree = text(&fleet, 0, "tree cam/1");
    assert!(tree.contains("[north]") && tree.contains("[annex]") && tree.contains("COPIES"), "{tree}");
    let site = |peer| {
        let why = text(&fleet, 0, &format!("why {peer}"));
        why.lines().find_map(|line| Some(line.strip_prefix("site")?.trim().to_owned()))
    };
    assert_eq!([site("n1"), site("n2")], [Some("near".to_owned()), Some("far, in annex".to_owned())]);
}

#[test]
fn a_single_site_is_not_shown() {
    let fleet = Fleet::in_sites(&["north", "north"]);
    for line in ["status", "tree cam/1", "why cam/1", "why n1"] {
        let text = text(&fleet, 0, line);
        assert!(!text.is_empty() && !text.contains("north") && !text.contains("near"), "{text}");
    }
}

#[test]
fn a_wrong_name_is_a_usage_error() {
    let fleet = Fleet::quiet(1);
    for name in ["10.0.0.0/8", "a~b", &"x".repeat(49)] {
        let output = fleet.command(0, &format!("run --site {name}")).stderr(std::process::Stdio::piped()).output();
        let output = output.expect("it runs");
        assert_eq!(output.status.code(), Some(2));
        assert!(String::from_utf8_lossy(&output.stderr).contains("the name of a site"));
    }
}

#[test]
fn the_page_draws_a_box_for_each_site() {
    if !has_browser() {
        return;
    }
    let fleet = fleet();
    let mut browser = Browser::open(1280, 1000);
    browser.go(&fleet.page());
    let boxes = "return [...document.querySelectorAll('.site')].map((site) => site.dataset.site)";
    eventually("three boxes", || (browser.run(boxes) == json!([ODD, "north", "annex"])).then_some(()));
    let count =
        |browser: &mut Browser, what| browser.run(&format!("return document.querySelectorAll('{what}').length"));
    assert_eq!([count(&mut browser, "#sites tr"), count(&mut browser, "#sites b")], [json!(3), json!(0)]);
    let far: Value = count(&mut browser, ".edge.far");
    assert!(far.as_u64() >= Some(2));
    assert_eq!(browser.errors(), Vec::<String>::new());
}
