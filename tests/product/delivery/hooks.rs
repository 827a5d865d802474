//! Tests the Rust library's enqueue hooks against a real server.

use windlass_scheduler::testing::TestServer;
use windlass_worker::{BoxError, Error, Job, JobCtx, JobId};

use super::library::{TIMEOUT, client, start, worker};

tokio::task_local! {
    static TENANT: String;
}

fn add_tenant(job: Job) -> Result<Job, BoxError> {
    Ok(job.header("tenant", TENANT.try_with(String::clone)?))
}

fn tenant(job: &JobCtx) -> String {
    job.header("tenant").unwrap_or("nobody").to_owned()
}

#[tokio::test]
async fn hooks_add_the_callers_tenant_to_jobs_and_messages() {
    async fn forward(job: JobCtx) -> Result<JobId, Error> {
        Ok(TENANT.scope(tenant(&job), job.enqueue(Job::new("show", &()))).await?.id)
    }
    let server = TestServer::start();
    let client = client(&server).await.before_enqueue(add_tenant);
    client.subscribe("default", ["show"]).await.expect("the request succeeds");
    let builder = worker(&server).before_enqueue(add_tenant).handle("forward", forward);
    let running = start(builder.handle("show", async |job: JobCtx| Ok::<_, Error>(tenant(&job))));

    let send = async {
        let single = client.enqueue(Job::new("show", &())).await.expect("stored").id;
        let bulk = client.enqueue_many([Job::new("show", &())]).ids().await.expect("stored")[0];
        let message = client.publish("show", &()).await.expect("stored").id;
        let forwarding = client.enqueue(Job::new("forward", &())).await.expect("stored").id;
        [single, bulk, message, client.wait(forwarding, TIMEOUT).await.expect("it succeeds")]
    };
    for id in TENANT.scope("acme".to_owned(), send).await {
        assert_eq!(client.wait::<String>(id, TIMEOUT).await.expect("it succeeds"), "acme");
    }
    assert!(matches!(client.publish("show", &()).await, Err(Error::Hook(_))), "there is no tenant here");
    running.stop().await.expect("the worker stops cleanly");
}
