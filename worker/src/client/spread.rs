//! Routes the requests of a client that spreads its jobs over several namespaces. Such a client has one
//! ordinary client, a *member*, for each namespace.

use std::sync::Arc;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use windlass_protocol::access::{self, Flag, Operation};
use windlass_protocol::id::QueueName;
use windlass_protocol::job::JobSpec;
use windlass_protocol::requests::ops::Recipient;
use windlass_protocol::requests::{EnqueueOutcome, ErrorCode, NodeRef, Request, Response, ops};

use super::rendezvous::Rendezvous;
use super::{Client, Connection};
use crate::error::Error;
use crate::namespaces::Target;

/// The members of a client, in the order of its namespaces. There are at least two.
#[derive(Debug)]
pub(super) struct Spread {
    rendezvous: Rendezvous,
    members: Vec<Client>,
}

impl Client {
    /// Combines the clients of `targets`. A single client is returned as it is.
    pub(crate) fn of_members(targets: &[Target], members: Vec<Client>) -> Client {
        let first = members[0].clone();
        if members.len() == 1 {
            first.shared.outbox.set_target(&targets[0]);
            return first;
        }
        let names = targets.iter().map(|target| target.addresses.namespace().cloned().unwrap_or_default());
        Client { spread: Some(Arc::new(Spread { rendezvous: Rendezvous::new(names), members })), ..first }
    }

    /// Returns one client for each connection.
    pub(super) fn members(&self) -> &[Client] {
        self.spread.as_ref().map_or(std::slice::from_ref(self), |spread| &spread.members)
    }

    /// Returns a client for one of the connections, with the hooks of this client.
    pub(crate) fn member(&self, index: usize) -> Client {
        self.members()[index].with_hooks(&self.hooks)
    }

    /// Returns the index of the member that enqueues this job. The job must already have an id.
    pub(super) fn member_of(&self, job: &JobSpec) -> usize {
        self.spread.as_ref().map_or(0, |spread| spread.rendezvous.of_job(job))
    }
}

impl Spread {
    /// Returns the state of the first connection that is down, or else that of the first connection.
    pub(super) fn connection(&self) -> Connection {
        let away = self.members.iter().enumerate().find_map(|(index, member)| match member.connection() {
            Connection::Away { reason } => {
                Some(format!("namespace {}: {reason}", self.rendezvous.name(index)))
            }
            Connection::Up { .. } => None,
        });
        away.map_or_else(|| self.members[0].connection(), |reason| Connection::Away { reason })
    }

    /// Sends a request to the namespaces that it concerns. Its jobs must already have ids.
    pub(super) async fn call(&self, request: Request) -> Result<Response, Error> {
        match request.target() {
            access::Target::Job(id, _) => {
                return self.search(self.rendezvous.of_bytes(&id.0), &request).await;
            }
            // A schedule placed by a hash could exist twice after the list of namespaces has changed.
            access::Target::Schedule(_) | access::Target::ScheduleInto(..) => {
                return self.members[0].call_directly(request).await;
            }
            _ => {}
        }
        if let Request::SendSignal(signal) = &request {
            let placed_by = match &signal.to {
                Recipient::Job(id, _) => &id.0[..],
                Recipient::Node(node) => node.workflow.as_bytes(),
                Recipient::Unique(_, key) => &key.0,
            };
            return self.search(self.rendezvous.of_bytes(placed_by), &request).await;
        }
        match &request {
            Request::ListSchedules => self.members[0].call_directly(request).await,
            Request::Enqueue(ops::Enqueue { queue, jobs }) => self.enqueue(queue, jobs).await,
            Request::Publish(message) => {
                let member = &self.members[self.rendezvous.of_job(&message.job)];
                member.call_directly(request).await
            }
            Request::FindJob(ops::FindJob { job, .. }) => {
                self.search(self.rendezvous.of_job(job), &request).await
            }
            Request::StartWorkflow(ops::StartWorkflow { spec, .. }) if spec.name.is_some() => {
                let index = spec.name.as_ref().map_or(0, |name| self.rendezvous.of_bytes(name.as_bytes()));
                self.members[index].call_directly(request).await
            }
            // The search finds a workflow that is given by its id, or that a job has started in its
            // namespace.
            Request::GetWorkflow(ops::GetWorkflow { workflow })
            | Request::WaitWorkflow(ops::WaitWorkflow { workflow, .. })
            | Request::CancelWorkflow(ops::CancelWorkflow { workflow })
            | Request::RetryWorkflow(ops::RetryWorkflow { workflow })
            | Request::TerminateWorkflow(ops::TerminateWorkflow { workflow })
            | Request::DeleteWorkflow(ops::DeleteWorkflow { workflow })
            | Request::MeasureWorkflow(ops::MeasureWorkflow { workflow })
            | Request::ListResults(ops::ListResults { node: NodeRef { workflow, .. }, .. })
            | Request::CloseBatch(ops::CloseBatch { node: NodeRef { workflow, .. } }) => {
                self.search(self.rendezvous.of_bytes(workflow.as_bytes()), &request).await
            }
            Request::AddToBatch(ops::AddToBatch { addition, .. }) => {
                self.search(self.rendezvous.of_bytes(addition.to.workflow.as_bytes()), &request).await
            }
            Request::ChangeQueueSettings(it) if matches!(it.change.group_by, Some(Some(_))) => {
                let text = "group_by cannot be used with spread, because the producer must know a job's \
                            group to choose its namespace; set the group on each job";
                Err(Error::Invalid(text.to_owned()))
            }
            _ if Operation::of(&request).has(Flag::Broadcast) => self.broadcast(&request).await,
            _ => Err(Error::Invalid(format!(
                "the request {} concerns one namespace, but this client spreads its jobs over {}; connect \
                 another client to that namespace",
                Operation::of(&request).name(),
                self.members.len()
            ))),
        }
    }

    /// Enqueues the jobs of each namespace in one request, and returns the results in the order of `jobs`.
    async fn enqueue(&self, queue: &QueueName, jobs: &[JobSpec]) -> Result<Response, Error> {
        let chosen: Vec<usize> = jobs.iter().map(|job| self.rendezvous.of_job(job)).collect();
        let mut parts = vec![Vec::new(); self.members.len()];
        chosen.iter().zip(jobs).for_each(|(index, job)| parts[*index].push(job.clone()));
        let sends = self.members.iter().zip(parts).map(|(member, jobs)| enqueue_part(member, queue, jobs));
        let mut answers = Vec::new();
        for answer in join_all(sends).await {
            answers.push(answer?.into_iter());
        }
        let in_order: Option<Vec<EnqueueOutcome>> =
            chosen.iter().map(|index| answers[*index].next()).collect();
        in_order.map(Response::Enqueued).ok_or(Error::UnexpectedAnswer("enqueue"))
    }

    /// Sends a request about one job or workflow to its most likely namespace, and then to all others.
    ///
    /// The result is `NotFound` only if every namespace has said so. Otherwise a caller could take a job in
    /// an unreachable namespace for lost.
    async fn search(&self, likely: usize, request: &Request) -> Result<Response, Error> {
        let mut others: Vec<&Client> = self.members.iter().collect();
        let mut last = None;
        if others[likely].connection().is_up() {
            match others.remove(likely).call_directly(request.clone()).await {
                Err(error) if !is_from_holder(&error) => last = Some(error),
                result => return result,
            }
        }
        let mut calls: FuturesUnordered<_> =
            others.into_iter().map(|member| member.call_directly(request.clone())).collect();
        while let Some(result) = calls.next().await {
            match result {
                Err(error) if !is_from_holder(&error) => {
                    last = last.filter(|last| last.code() != Some(ErrorCode::NotFound)).or(Some(error));
                }
                result => return result,
            }
        }
        Err(last.expect("at least one namespace was asked"))
    }

    /// Sends a request to all namespaces. Returns the sum of their counts, or else the first response.
    async fn broadcast(&self, request: &Request) -> Result<Response, Error> {
        let calls: Vec<_> = self.members.iter().map(|member| member.call_directly(request.clone())).collect();
        // A queue exists only in the namespaces that have had one of its jobs or workers. That is harmless,
        // unless the request is a setting that would be missing when the queue is created.
        let needs_queue = matches!(request, Request::PauseQueue(_));
        let (mut merged, mut not_found) = (None, None);
        for (index, result) in join_all(calls).await.into_iter().enumerate() {
            match (result, &mut merged) {
                (Err(Error::Server(mut error)), _) => {
                    error.message = format!("namespace {}: {}", self.rendezvous.name(index), error.message);
                    if needs_queue || error.code != ErrorCode::NotFound {
                        return Err(Error::Server(error));
                    }
                    not_found = Some(error);
                }
                (Err(error), _) => return Err(error),
                (Ok(Response::Done(ops::Done { count })), Some(Response::Done(ops::Done { count: sum }))) => {
                    *sum += count;
                }
                (Ok(response), merged) => _ = merged.get_or_insert(response),
            }
        }
        merged.ok_or_else(|| Error::Server(not_found.expect("every namespace has responded with this error")))
    }
}

async fn enqueue_part(
    member: &Client,
    queue: &QueueName,
    jobs: Vec<JobSpec>,
) -> Result<Vec<EnqueueOutcome>, Error> {
    if jobs.is_empty() {
        return Ok(Vec::new());
    }
    let response = member.call_directly(ops::Enqueue { queue: queue.clone(), jobs }.into()).await?;
    response.output().map_err(Error::Server)
}

/// Whether the error shows that this namespace has the job.
fn is_from_holder(error: &Error) -> bool {
    matches!(error.code(), Some(ErrorCode::Conflict | ErrorCode::Timeout))
        || matches!(error, Error::QueueFull(_))
}
