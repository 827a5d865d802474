//! Loads the end of a job's output for its page.

use windlass_protocol::requests::JobView;
use windlass_protocol::requests::ops::FollowedJob;
use windlass_protocol::shown::without_colours;

use crate::Dashboard;
use crate::api::jobs::output::next_page;
use crate::problem::Problem;

/// The numbers of events to try, until they fit into one page.
const EVENTS_SHOWN: [u64; 5] = [4_096, 512, 64, 8, 1];

/// The last values and lines of a job, without those that are superseded.
pub(super) struct ShownOutput {
    pub(super) text: String,
    pub(super) is_cut: bool,
}

pub(super) async fn load(dashboard: &Dashboard, job: &JobView) -> Result<Option<ShownOutput>, Problem> {
    for count in EVENTS_SHOWN.into_iter().filter(|_| job.meta.run.output.is_some()) {
        let mut position = FollowedJob::new(job.id, Some(job.queue.clone()), 0);
        position.last = Some(count);
        let page = next_page(dashboard, &mut position).await?;
        if !page.more {
            let is_cut = page.offset > count;
            return Ok(Some(ShownOutput { is_cut, text: without_colours(&page.into_text()).into_owned() }));
        }
    }
    Ok(None)
}
