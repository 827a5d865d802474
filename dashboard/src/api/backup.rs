//! Handles `/api/v1/backup`, which streams the archive of a backup.

use actix_web::http::Method;
use actix_web::http::header::{ContentDisposition, ContentEncoding};
use actix_web::{HttpRequest, HttpResponse};
use bytes::Bytes;
use futures_util::stream;
use windlass_protocol::requests::{ApiError, ops};
use windlass_protocol::time::Timestamp;

use crate::Dashboard;
use crate::problem::HttpResult;

/// The media type of an archive.
pub(crate) const ARCHIVE_TYPE: &str = "application/octet-stream";

pub(crate) async fn download(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    let mut response = HttpResponse::Ok();
    // Compression would take processor time from the other requests on this thread.
    response.content_type(ARCHIVE_TYPE).insert_header(ContentEncoding::Identity);
    if req.method() == Method::HEAD {
        // A backup that is read without being sent would count as complete in the metrics.
        return Ok(response.streaming(stream::empty::<Result<Bytes, ApiError>>()));
    }
    let backup = dashboard.call(ops::StartBackup).await?;
    let download = Download { dashboard, id: backup.id, offset: 0, is_complete: false };
    // After an error the connection is closed without the last chunk, so the client sees an incomplete body.
    let parts = stream::try_unfold(download, Download::next_part);
    Ok(response
        .insert_header(ContentDisposition::attachment(file_name(backup.taken_at)))
        .insert_header(("x-accel-buffering", "no"))
        .streaming(parts))
}

/// Returns a name such as `windlass-20270131T030000Z.backup`.
fn file_name(taken_at: Timestamp) -> String {
    let time = taken_at.to_rfc3339().replace(['-', ':'], "");
    format!("windlass-{}Z.backup", time.split(['.', 'Z']).next().unwrap_or_default())
}

/// A backup that is being sent. Dropping it ends the backup, also when the client disconnects.
struct Download {
    dashboard: Dashboard,
    id: u64,
    offset: u64,
    is_complete: bool,
}

impl Download {
    async fn next_part(mut self) -> Result<Option<(Bytes, Download)>, ApiError> {
        if self.is_complete {
            return Ok(None);
        }
        let part = self.dashboard.call(ops::ReadBackup { id: self.id, offset: self.offset }).await?;
        self.offset += part.data.len() as u64;
        self.is_complete = part.is_last;
        Ok(Some((part.data.into(), self)))
    }
}

impl Drop for Download {
    fn drop(&mut self) {
        // Without a runtime the server is stopping, which ends all backups.
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            let (dashboard, id) = (self.dashboard.clone(), self.id);
            runtime.spawn(async move { dashboard.call(ops::EndBackup { id }).await });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_name_has_the_time_in_utc_without_colons() {
        assert_eq!(file_name(Timestamp(86_400_000)), "windlass-19700102T000000Z.backup");
        assert_eq!(file_name(Timestamp(61_500)), "windlass-19700101T000101Z.backup");
    }
}
