//! Hooks that change or refuse each job before it is enqueued.

use std::sync::Arc;

use super::Client;
use crate::error::Error;
use crate::handler::BoxError;
use crate::job::{IntoJob, Job};

type Hook = dyn Fn(Job) -> Result<Job, BoxError> + Send + Sync;

/// The changes that a client makes to each job.
#[derive(Clone, Default)]
pub(crate) struct Hooks {
    in_order: Vec<Arc<Hook>>,
    /// The subject of the job that owns the client.
    pub(super) subject: Option<Arc<str>>,
}

impl Hooks {
    pub(crate) fn add(&mut self, hook: impl Fn(Job) -> Result<Job, BoxError> + Send + Sync + 'static) {
        self.in_order.push(Arc::new(hook));
    }

    /// Converts a value into a job, and passes it through all hooks. In a handler, it inherits the subject.
    pub(crate) fn apply(&self, job: impl IntoJob) -> Result<Job, Error> {
        let mut job =
            self.in_order.iter().try_fold(job.into_job()?, |job, hook| hook(job)).map_err(Error::Hook)?;
        let running = crate::room::current_job();
        job.inherit_subject(self.subject.as_deref().or_else(|| running.as_ref()?.subject()));
        Ok(job)
    }
}

crate::log::opaque_debug!(Hooks);

impl Client {
    /// Adds a hook that receives every outgoing job and returns the job to enqueue, for example with a tenant
    /// or trace header. If the hook returns an error, the job is not enqueued and the caller gets
    /// [`Error::Hook`].
    ///
    /// ```
    /// use windlass_worker::Client;
    ///
    /// tokio::task_local! { static TENANT: String; }
    ///
    /// fn with_tenant(client: Client) -> Client {
    ///     client.before_enqueue(|job| {
    ///         let tenant = TENANT.try_with(String::clone)?;
    ///         Ok(job.header("tenant", &tenant).group(tenant))
    ///     })
    /// }
    /// # let _ = with_tenant;
    /// ```
    ///
    /// Hooks run in the order in which they were added, in the caller's task and tracing span, and must not
    /// block. They run once for each job of [`Client::enqueue`], [`Client::enqueue_many`],
    /// [`Client::enqueue_stream`] and [`Client::outbox_row`], for each job of a workflow or a batch, and for
    /// each published message, even if the request is resent. They do not run for schedules or for requests
    /// passed to [`Client::call`].
    ///
    /// The hook belongs to the returned client and its future clones. Earlier clones share the connection,
    /// but not the hook. For the jobs that handlers enqueue, see
    /// [`WorkerBuilder::before_enqueue`](crate::WorkerBuilder::before_enqueue).
    #[must_use = "only the returned client has the hook"]
    pub fn before_enqueue(
        mut self,
        hook: impl Fn(Job) -> Result<Job, BoxError> + Send + Sync + 'static,
    ) -> Client {
        self.hooks.add(hook);
        self
    }

    /// Returns a clone of this client with other hooks.
    pub(crate) fn with_hooks(&self, hooks: &Hooks) -> Client {
        Client { hooks: hooks.clone(), ..self.clone() }
    }

    pub(crate) fn hooks(&self) -> &Hooks {
        &self.hooks
    }
}

#[cfg(test)]
mod tests {
    use serde::{Deserialize, Serialize};
    use windlass_protocol::requests::Request;

    use crate::peer_test::MockServer;
    use crate::testing::Fake;
    use crate::{Client, Error, Job, JobCtx, JobKind, Worker};

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Note(u8);

    impl JobKind for Note {
        const KIND: &'static str = "note";
    }

    #[tokio::test]
    async fn hook_error_refuses_only_its_own_job() {
        let fake = Fake::new();
        let client = fake.client().before_enqueue(|job| match &*job.payload().data {
            b"2" => Err(format!("no 2 in {}", job.queue_name()).into()),
            _ => Ok(job),
        });
        let error = client.enqueue_many((1..=3).map(|n| Note(n).job())).await.expect_err("2 is refused");
        assert!(matches!(error.first, Error::Hook(_)) && error.index == 1, "{error}");
        assert!(error.to_string().ends_with("no 2 in default"), "{error}");
        assert!(matches!(client.enqueue(Note(2).job()).await, Err(Error::Hook(_))));
        assert_eq!(fake.enqueued::<Note>(), [Note(1), Note(3)]);
        fake.client().enqueue(Note(2).job()).await.expect("other clones have no hook");
    }

    #[tokio::test]
    async fn worker_hooks_run_in_order_for_jobs_that_handlers_enqueue() {
        let worker = Worker::builder("127.0.0.1:7421")
            .before_enqueue(|job| Ok(job.header("first", "1")))
            .before_enqueue(|job| {
                let before = job.headers().len().to_string();
                Ok(job.header("before", before))
            })
            .handle("start", async |job: JobCtx| job.enqueue(Note(1).job()).await.map(drop))
            .handle("note", async |job: JobCtx| job.header("before").map(str::to_owned).ok_or("no header"))
            .build();
        let fake = Fake::new();
        fake.perform(&worker, Job::new("start", &())).await.expect("a good worker");
        let done = fake.run_all(&worker).await.expect("a good worker");
        assert_eq!(done[0].result::<String>().expect("the header is there"), "1");
    }

    #[tokio::test]
    async fn jobs_that_a_handler_enqueues_inherit_its_subject() {
        let fake = Fake::new();
        let other_client = fake.client();
        let start = move |job: JobCtx| {
            let client = other_client.clone();
            async move {
                client.enqueue(Note(1).job()).await?;
                job.enqueue(Note(2).job().subject("user/7")).await?;
                job.enqueue(Note(3).job().subject("")).await?;
                let spawned = tokio::spawn(async move { job.enqueue(Note(4).job()).await.map(drop) });
                spawned.await.expect("the task does not panic")
            }
        };
        let subject = async |job: JobCtx| Ok::<_, Error>(job.subject().unwrap_or("none").to_owned());
        let worker = Worker::builder("127.0.0.1:7421").handle("start", start).handle("note", subject).build();
        fake.perform(&worker, Job::new("start", &()).unwrap().subject("user/42"))
            .await
            .expect("a good worker");
        let done = fake.run_all(&worker).await.expect("a good worker");
        let subjects = Vec::from_iter(done.iter().map(|job| job.result::<String>().unwrap()));
        assert_eq!(subjects, ["user/42", "user/7", "none", "user/42"]);
    }

    #[tokio::test]
    async fn resent_message_has_the_same_id_and_is_not_passed_to_the_hook_again() {
        let server = MockServer::bind().await;
        let client = Client::builder(server.address()).lazy().connect().await.expect("a good address");
        let client = client.before_enqueue(|job| Ok(job.header("nonce", rand::random::<u64>().to_string())));
        let publishing = tokio::spawn(async move { client.publish("a.b", &1).await });
        let mut sent = Vec::new();
        for _ in 0..2 {
            let (_, request) = server.accept().await.call().await;
            let Request::Publish(message) = request else { panic!("expected a message, got {request:?}") };
            sent.push(message.job);
        }
        publishing.abort();
        assert_eq!(sent[0], sent[1]);
        assert!(sent[0].id.is_some() && sent[0].meta_mut().headers.len() == 1, "{sent:?}");
    }
}
