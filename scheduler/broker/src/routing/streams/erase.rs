//! Erases messages in streams.

use std::sync::Arc;

use windlass_core::id::QueueName;
use windlass_core::requests::{ApiError, JobView};
use windlass_core::stream::erase;

use super::SCANS_MAX;
use crate::mutex::lock;
use crate::queue::{stopping, unwritten};
use crate::routing::Router;

impl Router {
    /// Adds the selected messages of a stream to `count`, and replaces them by blanks if `deletes` is set.
    pub(crate) async fn erase_messages(
        &self,
        name: &QueueName,
        is_selected: Arc<dyn Fn(&JobView) -> bool + Send + Sync>,
        deletes: bool,
        count: &mut u64,
    ) -> Result<(), ApiError> {
        let streams = &self.inner.streams;
        let Some((no, bounds)) = self.stream_no(name).ok().zip(self.stream_bounds(name)) else {
            return Ok(());
        };
        let mut offsets = bounds.first.offset..bounds.end.offset;
        while !offsets.is_empty() {
            let (name, rest, is_selected) = (name.clone(), offsets.clone(), Arc::clone(&is_selected));
            let erased = self.scan(move |store| erase(store, (&name, no), rest, &*is_selected)).await?;
            if deletes && !erased.chunks.is_empty() {
                let written = {
                    // Retention hides a chunk under this lock before it deletes it, so none is stored again.
                    let state = streams.state();
                    let first = state.logs.bounds(no).map_or(u64::MAX, |bounds| bounds.first.offset);
                    let chunks = erased.chunks.into_iter().filter(|(last, _)| *last >= first);
                    self.inner.writer.write(chunks.map(|(_, write)| write).collect(), true)
                };
                written.await.map_err(unwritten)?;
                // A scan that has begun earlier could put the old chunk into the cache again.
                let _scans = streams.scans.acquire_many(SCANS_MAX as u32).await.map_err(|_| stopping())?;
                lock(&streams.cache).clear();
            }
            (offsets.start, *count) = (erased.next, *count + erased.messages);
        }
        Ok(())
    }
}
