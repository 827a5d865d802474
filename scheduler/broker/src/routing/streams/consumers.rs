//! Stores the positions of named consumers.
//!
//! - Missed messages are counted from the stored position, so they can include a page that the reader had
//!   fetched. Their alert lasts until an hour after the consumer has continued.
//! - The time until a consumer expires begins anew with each read or stored position, and when a server
//!   starts or takes over.

use windlass_core::limits::{STREAM_CONSUMER_NAME_BYTES_MAX, STREAM_CONSUMERS_MAX};
use windlass_core::requests::{ApiError, ErrorCode, StreamConsumer, StreamStart};
use windlass_core::stream::{Position, Reader, StreamNo, consumer_view};

use super::deleted;
use crate::queue::unwritten;
use crate::routing::Router;

fn reader(name: &str) -> Result<Reader, ApiError> {
    let is_valid = (1..=STREAM_CONSUMER_NAME_BYTES_MAX).contains(&name.len())
        && name.trim() == name
        && !name.contains(char::is_control)
        // URLs cannot have these as a segment of their path.
        && !matches!(name, "." | "..");
    if is_valid {
        return Ok(Reader::Consumer(name.to_owned()));
    }
    let text = format!(
        "{name:.80?} is not a valid name for a consumer; use 1 to {STREAM_CONSUMER_NAME_BYTES_MAX} bytes, without \
         control characters or surrounding spaces, and neither '.' nor '..'"
    );
    Err(ApiError::new(ErrorCode::Invalid, text))
}

impl Router {
    /// Returns the stored offset of a consumer, if it has one. This postpones its expiry.
    ///
    /// # Errors
    /// Returns `Invalid` for a name that no consumer can have.
    pub(crate) fn consumer_offset(&self, stream: StreamNo, name: &str) -> Result<Option<u64>, ApiError> {
        let logs = &mut self.inner.streams.state().logs;
        logs.readers_mut(stream).into_iter().for_each(|readers| readers.postpone_expiry(name));
        Ok(logs.position(stream, &reader(name)?).map(|position| position.offset))
    }

    /// Stores the position of a consumer. With `if_new`, an existing consumer stays where it is.
    ///
    /// # Errors
    /// Returns `Invalid` for a bad name, `Conflict` if the stream has too many consumers, the errors of
    /// [`stream_offset`](Router::stream_offset), or the store's error.
    pub(crate) async fn set_consumer(
        &self,
        stream: StreamNo,
        name: &str,
        start: StreamStart,
        if_new: bool,
    ) -> Result<StreamConsumer, ApiError> {
        let offset = match self.consumer_offset(stream, name)?.filter(|_| if_new) {
            Some(offset) => offset,
            None => self.stream_offset(stream, start).await?,
        };
        let (reader, now) = (reader(name)?, self.clock().now().wall);
        let (view, written) = {
            let logs = &mut self.inner.streams.state().logs;
            let bounds = logs.bounds(stream).ok_or_else(deleted)?;
            let named = || logs.positions(stream).filter(|(reader, _)| matches!(reader, Reader::Consumer(_)));
            let position = match logs.position(stream, &reader) {
                Some(known) if if_new => known,
                Some(known) => known.moved(offset, bounds.first.offset, now),
                None if named().count() >= STREAM_CONSUMERS_MAX => {
                    let text =
                        format!("the stream already has {STREAM_CONSUMERS_MAX} consumers; delete one first");
                    return Err(ApiError::new(ErrorCode::Conflict, text));
                }
                None => Position::at(offset),
            };
            let write = reader.write(stream, Some(position));
            logs.set_position(stream, reader, Some(position));
            (consumer_view(name, position, bounds, now), self.submit_in_order(write))
        };
        written.await.map(|()| view)
    }

    /// Deletes the position of a consumer.
    ///
    /// # Errors
    /// Returns `NotFound` if there is no such consumer, or the store's error.
    pub(crate) async fn delete_consumer(&self, stream: StreamNo, name: &str) -> Result<(), ApiError> {
        let reader = reader(name)?;
        let written = {
            let logs = &mut self.inner.streams.state().logs;
            if logs.position(stream, &reader).is_none() {
                return Err(ApiError::new(
                    ErrorCode::NotFound,
                    format!("the stream has no consumer {name:?}"),
                ));
            }
            let write = reader.write(stream, None);
            logs.set_position(stream, reader, None);
            self.submit_in_order(write)
        };
        written.await
    }

    /// Submits a position. The caller holds the lock of the logs, so that the store gets concurrent changes
    /// in the same order as the memory. Positions are also written when the disk is nearly full.
    pub(super) fn submit_in_order(
        &self,
        write: windlass_core::store::Write,
    ) -> impl Future<Output = Result<(), ApiError>> + use<> {
        let written = self.inner.writer.write(vec![write], true);
        async move { written.await.map_err(unwritten) }
    }
}
