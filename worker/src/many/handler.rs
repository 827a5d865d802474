//! The arguments and return types of handlers for many jobs.

use std::error::Error;
use std::time::Duration;

use windlass_protocol::time::millis;

use crate::context::JobCtx;
use crate::handler::{BoxError, FromJob, Probe, State};
use crate::verdict::{
    IntoVerdict, Verdict, ViaBoxError, ViaResult, ViaVerdict, ViaVerdictError, failed, with_error,
};

/// An async function that runs many jobs at once. Its first argument is a `Vec` of the payloads, followed by
/// up to five [`FromJobs`] arguments. `M` is inferred. See
/// [`WorkerBuilder::handle_many`](crate::WorkerBuilder::handle_many).
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a handler for many jobs",
    note = "such a handler is an async function whose first argument is a Vec of the payloads",
    note = "the other arguments may be Vec<JobCtx> and State<S>",
    note = "it must return (), Verdict, a Vec with a Result or Verdict for each job, or a Result of one of \
            these; to give the jobs plain values as results, wrap each value in `Ok`"
)]
pub trait ManyHandler<M>: Clone + Send + Sync + 'static {
    /// The payload type of one job.
    type Item: Send + 'static;

    #[doc(hidden)]
    fn decode(job: &JobCtx) -> Result<Self::Item, String>;

    /// Calls the handler, and returns exactly one verdict for each job.
    #[doc(hidden)]
    fn run(self, items: Vec<Self::Item>, jobs: &[JobCtx]) -> impl Future<Output = Vec<Verdict>> + Send;

    #[doc(hidden)]
    fn check(probe: &Probe<'_>) -> Result<(), String>;
}

/// A type that can follow the payloads as an argument of a [`ManyHandler`]: [`State`], or `Vec<JobCtx>` with
/// the contexts in the order of the payloads.
pub trait FromJobs: Sized {
    /// Extracts the argument from the jobs of a call. There is at least one job.
    ///
    /// # Errors
    /// An error fails the attempts of all jobs.
    fn from_jobs(jobs: &[JobCtx]) -> Result<Self, String>;

    #[doc(hidden)]
    fn check(_: &Probe<'_>) -> Result<(), String> {
        Ok(())
    }
}

impl FromJobs for Vec<JobCtx> {
    fn from_jobs(jobs: &[JobCtx]) -> Result<Vec<JobCtx>, String> {
        Ok(jobs.to_vec())
    }
}

impl<S: Clone + Send + Sync + 'static> FromJobs for State<S> {
    fn from_jobs(jobs: &[JobCtx]) -> Result<State<S>, String> {
        <State<S> as FromJob>::from_job(jobs.first().ok_or("the call has no jobs")?)
    }

    fn check(probe: &Probe<'_>) -> Result<(), String> {
        <State<S> as FromJob>::check(probe)
    }
}

macro_rules! many_handlers {
    ($([$($argument:ident $value:ident),*]),* $(,)?) => {$(
        impl<F, Fut, R, VR, VT, T, $($argument),*> ManyHandler<(VR, VT, T, $($argument),*)> for F
        where
            F: FnOnce(Vec<T>, $($argument),*) -> Fut + Clone + Send + Sync + 'static,
            Fut: Future<Output = R> + Send,
            R: IntoVerdicts<VR>,
            T: FromJob<VT> + Send + 'static,
            $($argument: FromJobs + Send,)*
        {
            type Item = T;

            fn decode(job: &JobCtx) -> Result<T, String> {
                T::from_job(job)
            }

            async fn run(self, items: Vec<T>, jobs: &[JobCtx]) -> Vec<Verdict> {
                $(let $value = match $argument::from_jobs(jobs) {
                    Ok(value) => value,
                    Err(e) => return vec![Verdict::retry(e); jobs.len()],
                };)*
                let verdicts = self(items, $($value),*).await.into_verdicts(jobs);
                one_for_each(verdicts, jobs.len())
            }

            fn check(probe: &Probe<'_>) -> Result<(), String> {
                $($argument::check(probe)?;)*
                T::check(probe)
            }
        }
    )*};
}

many_handlers!(
    [],
    [A2 a2],
    [A2 a2, A3 a3],
    [A2 a2, A3 a3, A4 a4],
    [A2 a2, A3 a3, A4 a4, A5 a5],
    [A2 a2, A3 a3, A4 a4, A5 a5, A6 a6],
);

/// Fails all jobs unless there is one verdict for each, because the verdicts cannot be matched with the jobs.
fn one_for_each(verdicts: Vec<Verdict>, jobs: usize) -> Vec<Verdict> {
    if verdicts.len() == jobs {
        return verdicts;
    }
    let text = format!(
        "the handler returned {} outcomes for {jobs} jobs; return one for each job, in the same order",
        verdicts.len()
    );
    vec![Verdict::retry(text); jobs]
}

/// A type that a [`ManyHandler`] can return:
///
/// - a `Vec` with one outcome for each job, in order, of any [type that a handler can return](IntoVerdict)
/// - `()` or a [`Verdict`], which applies to all jobs
/// - a `Result` of one of these, whose error applies to all jobs
///
/// `Via` only distinguishes the implementations and is always inferred.
pub trait IntoVerdicts<Via> {
    /// Converts this value into verdicts for the jobs, and applies the worker's `on_error` callbacks.
    #[doc(hidden)]
    fn into_verdicts(self, jobs: &[JobCtx]) -> Vec<Verdict>;
}

impl IntoVerdicts<ViaVerdict> for () {
    fn into_verdicts(self, jobs: &[JobCtx]) -> Vec<Verdict> {
        Verdict::done().into_verdicts(jobs)
    }
}

impl IntoVerdicts<ViaVerdict> for Verdict {
    fn into_verdicts(self, jobs: &[JobCtx]) -> Vec<Verdict> {
        match self {
            // A throttle is recorded in the context of one job, but here it is meant for the groups of all.
            Verdict::Snooze(wait) if jobs.iter().any(|j| j.running().stop.is_throttled_for(millis(wait))) => {
                jobs.iter().map(|job| job.throttle(wait)).collect()
            }
            verdict => for_all(jobs, |_| verdict.clone()),
        }
    }
}

impl<V, R: IntoVerdict<V>> IntoVerdicts<Vec<V>> for Vec<R> {
    fn into_verdicts(self, jobs: &[JobCtx]) -> Vec<Verdict> {
        let verdict = |(index, outcome): (usize, R)| match jobs.get(index) {
            Some(job) => outcome.into_verdict(job),
            // The surplus makes all jobs fail.
            None => Verdict::done(),
        };
        self.into_iter().enumerate().map(verdict).collect()
    }
}

impl<V, R: IntoVerdicts<V>, E: Into<Box<dyn Error>> + 'static> IntoVerdicts<(ViaResult, V)> for Result<R, E> {
    fn into_verdicts(self, jobs: &[JobCtx]) -> Vec<Verdict> {
        self.map_or_else(|e| with_error(e, |e| all_failed(e, jobs)), |ok| ok.into_verdicts(jobs))
    }
}

impl<V, R: IntoVerdicts<V>> IntoVerdicts<(ViaBoxError, V)> for Result<R, BoxError> {
    fn into_verdicts(self, jobs: &[JobCtx]) -> Vec<Verdict> {
        self.map_or_else(|e| all_failed(&*e, jobs), |ok| ok.into_verdicts(jobs))
    }
}

impl<V, R: IntoVerdicts<V>> IntoVerdicts<(ViaVerdictError, V)> for Result<R, Verdict> {
    fn into_verdicts(self, jobs: &[JobCtx]) -> Vec<Verdict> {
        self.map_or_else(|verdict| verdict.into_verdicts(jobs), |ok| ok.into_verdicts(jobs))
    }
}

fn all_failed(error: &(dyn Error + 'static), jobs: &[JobCtx]) -> Vec<Verdict> {
    for_all(jobs, |job| failed(error, job))
}

/// Gives each job the verdict of the whole call. A handler that has seen the stop request of one job may have
/// left its loop, so the other jobs then run again without using an attempt.
fn for_all(jobs: &[JobCtx], verdict: impl Fn(&JobCtx) -> Verdict) -> Vec<Verdict> {
    let has_stopped = jobs.iter().any(|job| job.running().stop.may_have_stopped_early());
    let is_cut_short = |job: &JobCtx| has_stopped && job.running().stop.observe().is_none();
    jobs.iter()
        .map(|job| if is_cut_short(job) { Verdict::Snooze(Duration::ZERO) } else { verdict(job) })
        .collect()
}
