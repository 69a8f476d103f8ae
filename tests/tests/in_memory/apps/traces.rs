//! The trace context of a publish reaches every kind of worker.

use serde_json::{Value, json};

use super::app::{API_TOKEN, body};
use super::queues::{Jobs, create, start};
use super::webhook_options::header;

fn parent(number: u8) -> String {
    format!("00-{number:032x}-00000000000000ab-01")
}

fn headers() -> String {
    format!("TraceParent: {}\r\ntracestate: a=\"1\r\ntracestate: b=2\r\n", parent(1))
}

fn context(task: &Value) -> Value {
    json!([task["traceparent"], task["tracestate"], task["data"]])
}

#[test]
fn workers_and_webhooks_get_the_headers_of_the_publish() {
    let mut jobs = Jobs::new(json!({"keep": "1h"}));
    let headers = headers() + "Content-Type: application/x-ndjson\r\nWRS-Name: n\r\n";
    jobs.app.request("POST", &format!("{}/messages", jobs.path), &jobs.token, &headers, &"x\n".repeat(4));
    let (mut socket, task) = (jobs.socket(""), jobs.lease("").remove(0));
    jobs.settle(&task, "ack");
    for task in [task, jobs.app.frames(&mut socket).remove(0), jobs.list("finished").remove(0)] {
        assert_eq!(context(&task), json!([parent(1), "a=\"1,b=2", "x"]));
    }
    jobs.hook(json!({"concurrency": 1}));
    jobs.hook(json!({"concurrency": 1, "format": "raw"}));
    assert_eq!(jobs.app.node.calls[1].request.bytes[1], "x");
    for call in &jobs.app.node.calls {
        assert_eq!(["traceparent", "tracestate"].map(|name| header(call, name).unwrap()), [&parent(1), "a=\"1,b=2"]);
    }
}

#[test]
fn each_message_of_a_batch_has_its_own_context() {
    let mut app = start(&[]);
    let given = [(json!(parent(2)), "a=1"), (Value::Null, "a=1"), (json!(7), ""), (json!(parent(3)), "a=1\r\nHost: b")];
    let messages = given.iter().enumerate().map(|(group, (parent, state))| {
        json!({"channels": ["jobs:a", "room:a"], "data": "x", "group": group, "traceparent": parent, "tracestate": state})
    });
    let batch = json!({"messages": Vec::from_iter(messages)}).to_string();
    assert_eq!(body(&app.request("POST", "/messages", API_TOKEN, &headers(), &batch)).get("warnings"), None);
    let tasks = app.manage("POST", "/channels/jobs:a/leases?limit=9", "");
    assert_eq!(
        Value::from_iter(tasks.as_array().unwrap().iter().map(context)),
        json!([[parent(2), "a=1", "x"], [null, null, "x"], [null, null, "x"], [parent(3), null, "x"]])
    );
}

#[test]
fn a_durable_history_stores_no_context() {
    let mut app = start(&[]);
    let (path, token) = create(&mut app, &json!({"pattern": "pub-sub", "durable": true}));
    let message = json!({"channels": [path.rsplit('/').next()], "token": token, "data": "x", "traceparent": parent(1)});
    app.manage("POST", "/messages", &json!({"messages": [message]}).to_string());
    let page = body(&app.request("GET", &format!("{path}/messages?since=all"), &token, "", "")).to_string();
    assert!(page.contains(r#""data":"x""#) && !page.contains(&parent(1)), "{page}");
}
