//! Handles the settings of a queue as one document, the defaults for new queues, and `/api/v1/usage`.

use actix_web::HttpRequest;
use windlass_core::requests::{QueueDefaultsChange, Request, SettingsChange};

use super::queues::Settings;
use super::{JsonRequest, forward, path};
use crate::Dashboard;
use crate::problem::HttpResult;

pub(crate) async fn get(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    forward(&dashboard, Request::GetQueueSettings { queue: path(&req, "queue")? }).await
}

pub(crate) async fn patch(request: Settings<SettingsChange>) -> HttpResult {
    let JsonRequest { dashboard, req, body } = request;
    forward(&dashboard, Request::ChangeQueueSettings { queue: path(&req, "queue")?, change: body.to_json() })
        .await
}

pub(crate) async fn defaults(dashboard: Dashboard) -> HttpResult {
    forward(&dashboard, Request::GetQueueDefaults).await
}

pub(crate) async fn patch_defaults(request: Settings<QueueDefaultsChange>) -> HttpResult {
    let JsonRequest { dashboard, body, .. } = request;
    forward(&dashboard, Request::ChangeQueueDefaults { change: body.to_json() }).await
}

pub(crate) async fn usage(dashboard: Dashboard) -> HttpResult {
    forward(&dashboard, Request::GetUsage).await
}
