//! Handles `POST /bulk`, which counts the jobs that a bulk operation would process and starts it after
//! confirmation.

use std::time::Duration;

use actix_web::HttpRequest;
use windlass_protocol::requests::{BulkAct, BulkSpec, BulkView, ops};

use super::{Fields, number};
use crate::problem::{HttpResult, Problem};
use crate::{Dashboard, pages};

/// The maximum number of times that the job count is polled before the page is sent, `POLL_INTERVAL` apart.
/// If counting finishes quickly, the page shows the result even without scripts. Otherwise the page shows the
/// count in progress.
const POLLS_MAX: u32 = 20;
const POLL_INTERVAL: Duration = Duration::from_millis(50);

fn read(fields: &Fields) -> Result<BulkSpec, Problem> {
    let named = fields.get("act");
    Ok(BulkSpec {
        act: BulkAct::named(named)
            .ok_or_else(|| Problem::invalid(format!("there is no bulk action {named:?}")))?,
        filter: fields.get("filter").to_owned(),
        reason: fields.get("reason").trim().to_owned(),
        pace: number(fields, "pace", "the pace")?,
        dry_run: fields.get("run") != "yes",
    })
}

async fn begin(dashboard: &Dashboard, spec: BulkSpec) -> Result<BulkView, Problem> {
    let mut view = dashboard.call(spec).await?;
    for _ in 0..POLLS_MAX {
        if view.state.is_over() || !view.dry_run {
            break;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        view = dashboard.call(ops::GetBulk { id: view.id }).await?;
    }
    Ok(view)
}

pub(crate) async fn submit(dashboard: Dashboard, _: HttpRequest, fields: Fields) -> HttpResult {
    let view = begin(&dashboard, read(&fields)?).await?;
    Ok(pages::redirect(&format!("/bulk/{}", view.id)))
}
