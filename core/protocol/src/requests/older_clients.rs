//! Adapts responses for older clients, which can only decode queue names made of letters, digits and
//! `_-.:/@`. One queue name with any other character would make the whole response unreadable for them.

use super::{AlertCode, ApiError, BindingView, ErrorCode, Response};
use crate::id::QueueName;

fn is_plain(name: &QueueName) -> bool {
    name.check_plain().is_ok()
}

impl Response {
    /// Gives the alerts about workflows a code that clients of protocol 4 can decode.
    #[must_use]
    pub fn with_released_codes(mut self) -> Response {
        if let Response::Alerts(alerts) = &mut self {
            let new = alerts.iter_mut().filter(|alert| alert.code == AlertCode::Workflow);
            new.for_each(|alert| alert.code = AlertCode::Wait);
        }
        self
    }

    /// Removes everything that belongs to a queue without a [plain](QueueName::check_plain) name. This is
    /// needed for clients whose protocol is older than
    /// [`PROTOCOL_QUEUE_NAMES`](crate::wire::PROTOCOL_QUEUE_NAMES).
    ///
    /// # Errors
    /// `Unsupported` if the response is a single job or schedule of such a queue.
    pub fn with_plain_names_only(mut self) -> Result<Response, ApiError> {
        let is_readable = |binding: &BindingView| binding.queue.as_ref().is_none_or(is_plain);
        let check = |queue: &QueueName| {
            let text = || format!("this client cannot read the name of queue '{queue}'; update the client");
            if is_plain(queue) { Ok(()) } else { Err(ApiError::new(ErrorCode::Unsupported, text())) }
        };
        match &mut self {
            Response::Job(job) => check(&job.queue)?,
            Response::Schedule(schedule) => check(&schedule.spec.queue)?,
            Response::Jobs(page) => page.jobs.retain(|job| is_plain(&job.queue)),
            Response::Queues(queues) => queues.retain(|queue| is_plain(&queue.name)),
            Response::Schedules(schedules) => schedules.retain(|schedule| is_plain(&schedule.spec.queue)),
            Response::Bindings(bindings) => bindings.retain(is_readable),
            Response::Exchanges(exchanges) => {
                exchanges.iter_mut().for_each(|exchange| exchange.bindings.retain(is_readable));
            }
            Response::Workers(workers) => {
                for worker in workers {
                    worker.queues.retain(|(queue, _)| is_plain(queue));
                    worker.running.retain(|job| is_plain(&job.queue));
                }
            }
            _ => {}
        }
        Ok(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::job::{JobSpec, Payload};
    use crate::requests::preview;
    use crate::requests::{JobPage, JobView};

    #[test]
    fn queues_with_unusual_names_are_hidden_from_older_clients() {
        let job = |queue| JobView {
            queue: QueueName::new(queue).unwrap(),
            ..preview(JobSpec::new("k", Payload::json("1")))
        };
        let page = |jobs| Response::Jobs(JobPage { jobs, ..JobPage::default() });
        assert_eq!(page(vec![job("ü"), job("mail")]).with_plain_names_only(), Ok(page(vec![job("mail")])));
        let refusal = Response::Job(Box::new(job("ü"))).with_plain_names_only().unwrap_err();
        assert_eq!(refusal.code, ErrorCode::Unsupported);
    }
}
