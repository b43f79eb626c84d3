//! `POST /v1/library/send`: a transfer as a program starts and follows it.

use std::fs;

use banyan_testkit::eventually;
use serde_json::{Value, json};

use crate::kit::{
    cluster::Cluster,
    plain::{Answer, request},
};

fn post(cluster: &Cluster, body: &Value) -> Answer {
    request(&cluster.nodes["admin"], "POST /v1/library/send", "", body.to_string().as_bytes())
}

/// Sends, and returns the job when it has ended.
fn send(cluster: &Cluster, body: &Value) -> Value {
    let route = format!("GET /v1/library/jobs/{}", post(cluster, body).view("job")["id"]);
    eventually("the job ends", || {
        let job = request(&cluster.nodes["admin"], &route, "", b"").view("job");
        job["verdict"].is_object().then_some(job)
    })
}

#[test]
fn a_program_sends_a_folder_and_gets_a_result_for_each_node() {
    let mut cluster = Cluster::of(&["admin", "gpu1"]);
    cluster.start_with("gpu2", &[]);
    cluster.write_model(1);
    fs::write(cluster.path("model/train.log"), "private").expect("it is written");
    let mut body = json!({ "path": cluster.path("model"), "to": ["gpu[1-2]"], "into": "hub", "exclude": ["*.log"] });

    body["dry_run"] = json!(true);
    assert_eq!(send(&cluster, &body)["dry_run"], true);
    assert!(!cluster.model("gpu1").exists());

    body["dry_run"] = json!(false);
    let job = send(&cluster, &body);
    let outcome = |label: &str| {
        let receivers = job["receivers"].as_array().expect("it lists them");
        receivers.iter().find(|receiver| receiver["label"] == label).map(|receiver| receiver["outcome"].clone())
    };
    assert_eq!((outcome("gpu1"), outcome("gpu2")), (Some(json!("done")), Some(json!("refused"))), "{job}");
    assert_eq!(job["verdict"]["result"], "partial");
    assert!(cluster.has("gpu1", 1) && !cluster.model("gpu1").join("train.log").exists());
}

#[test]
fn a_later_node_waits_for_the_standing_transfer_of_a_program() {
    let mut cluster = Cluster::of(&["admin", "gpu1"]);
    cluster.write_model(1);
    let body = json!({ "path": cluster.path("model"), "to": ["tag:role=gpu"], "into": "hub", "standing": true });
    assert_eq!(send(&cluster, &body)["verdict"]["result"], "complete");
    cluster.start("gpu2");
    let waiting = "GET /v1/wait/transfer=hub%2Fmodel?timeout=1h";
    assert_eq!(request(&cluster.nodes["gpu2"], waiting, "prefer: heartbeat\r\n", b"").view("waited")["met"], true);
    assert!(cluster.has("gpu2", 1));
}

#[test]
fn a_request_that_is_not_understood_sends_nothing() {
    let cluster = Cluster::of(&["admin", "gpu1"]);
    cluster.write_model(1);
    for (key, value, code) in [
        ("path", json!("model"), "invalid_argument"),
        ("path", json!(cluster.path("missing")), "not_found"),
        ("to", json!([]), "invalid_argument"),
        ("to", json!(["all,!gpu1"]), "invalid_argument"),
        ("to", json!(["@hosts"]), "invalid_argument"),
        ("name", json!("../model"), "invalid_argument"),
        ("rate", json!(1), "invalid_argument"),
        ("timeout_ms", json!(0), "invalid_argument"),
        ("links", json!("hard"), "invalid_argument"),
        ("excludes", json!(["*.log"]), "invalid_argument"),
    ] {
        let mut body = json!({ "path": cluster.path("model") });
        body[key] = value;
        assert_eq!(post(&cluster, &body).view("error")["code"], code, "{body}");
    }
    assert!(!cluster.library("gpu1").join("model").exists());
}
