//! Tests that a token that is limited to queues must cover all queues of a workflow.

use windlass_core::access::Role;
use windlass_core::requests::{
    BatchAddition, ErrorCode, NodeRef, NodeSpec, NodeWork, Request, WorkflowQuery, WorkflowSpec, ops,
};
use windlass_worker::Error;

use crate::access::support::{connect, is_denied, job, limited, make, queue, server_with_tokens};

/// Returns the request that starts a workflow with the batch `batch`, and with a job for each queue.
pub(crate) fn start(name: &str, queues: &[&str]) -> Request {
    let node = |name: &str, work| NodeSpec { name: name.to_owned(), work, after: Vec::new() };
    let jobs = queues
        .iter()
        .map(|name| node(name, NodeWork::Job { queue: queue(name), job: job(), has_payload: true }));
    let nodes = std::iter::once(node("batch", NodeWork::Batch { results: true })).chain(jobs).collect();
    Request::from(ops::StartWorkflow {
        spec: Box::new(WorkflowSpec { name: Some(name.to_owned()), nodes, ..WorkflowSpec::default() }),
        options: Box::default(),
    })
}

fn add(name: &str, into: &str) -> Request {
    ops::AddToBatch { addition: addition(name, into), offset: None }.into()
}

fn addition(name: &str, into: &str) -> Box<BatchAddition> {
    let to = NodeRef { workflow: name.to_owned(), node: "batch".to_owned() };
    Box::new(BatchAddition { to, jobs: vec![(queue(into), job())], key: None })
}

/// Returns the requests about an existing workflow, with the first letters of the roles that may send them.
pub(crate) fn about(name: &str, into: &str) -> Vec<(Request, &'static str)> {
    let workflow = || name.to_owned();
    let node = || NodeRef { workflow: workflow(), node: "batch".to_owned() };
    vec![
        (ops::GetWorkflow { workflow: workflow() }.into(), "pwvoa"),
        (ops::ListResults { node: node(), cursor: None, limit: None }.into(), "pwvoa"),
        (add(name, into), "pwoa"),
        (ops::AddToBatch { addition: addition(name, into), offset: Some(0) }.into(), "pwoa"),
        (ops::SendSignal::new(ops::Recipient::Node(node()), "go".to_owned(), job().payload).into(), "pwoa"),
        (ops::CloseBatch { node: node() }.into(), "pwoa"),
        (ops::RetryWorkflow { workflow: workflow() }.into(), "oa"),
        (ops::MeasureWorkflow { workflow: workflow() }.into(), "pwvoa"),
        (ops::DeleteWorkflow { workflow: workflow() }.into(), "oa"),
        (ops::WaitWorkflow { workflow: workflow(), timeout_ms: 1 }.into(), "pwvoa"),
        (ops::CancelWorkflow { workflow: workflow() }.into(), "oa"),
        (ops::TerminateWorkflow { workflow: workflow() }.into(), "oa"),
    ]
}

#[tokio::test]
async fn workflow_with_a_queue_that_the_token_does_not_cover_is_not_found_and_not_listed() {
    let (server, _) = server_with_tokens(false).await;
    let token = make(&server, limited("mail", Role::Operator, &["mail*"])).await.unwrap();
    let client = connect(&server, &token.secret).await.unwrap();
    assert!(is_denied(&client.call(start("mixed", &["mail", "other"])).await));
    client.call(start("own", &["mail", "mail.eu"])).await.unwrap();
    assert!(is_denied(&client.call(add("own", "other")).await));
    // The second workflow gets its other queue only through an addition to its batch.
    for request in [start("mixed", &["mail", "other"]), start("grown", &["mail"]), add("grown", "other")] {
        server.api().call(request).await.unwrap();
    }
    let page = client.call(WorkflowQuery::default()).await.unwrap();
    assert_eq!(page.workflows.iter().map(|workflow| &*workflow.name).collect::<Vec<_>>(), ["own"]);
    for name in ["own", "mixed", "grown"] {
        for (request, _) in about(name, "mail") {
            let result = client.call(request.clone()).await;
            let is_hidden = matches!(&result, Err(Error::Server(error)) if error.code == ErrorCode::NotFound);
            assert!(is_hidden == (name != "own") && !is_denied(&result), "{request:?}: {result:?}");
        }
    }
}

#[tokio::test]
async fn empty_batch_belongs_to_the_queues_of_the_token_that_has_started_it() {
    let (server, _) = server_with_tokens(false).await;
    let mut clients = Vec::new();
    for (name, queues) in [("a", &["a"][..]), ("b", &["b"]), ("both", &["a", "b"])] {
        let token = make(&server, limited(name, Role::Producer, queues)).await.unwrap();
        clients.push(connect(&server, &token.secret).await.unwrap());
    }
    clients[0].call(start("w", &[])).await.unwrap();
    assert_eq!(clients[1].call(add("w", "b")).await.unwrap_err().code(), Some(ErrorCode::NotFound));
    assert!(is_denied(&clients[2].call(add("w", "b")).await));
    clients[2].call(add("w", "a")).await.unwrap();
    clients[0].call(add("w", "a")).await.unwrap();
}
