//! Changes the settings of a queue as one document, and the defaults for new queues.

use windlass_core::requests::{QueueDefaultsChange, Request, SettingsChange, ops};

use super::queues::Settings;
use super::{JsonRequest, forward, path};
use crate::problem::HttpResult;

pub(crate) async fn patch(request: Settings<SettingsChange>) -> HttpResult {
    let JsonRequest { dashboard, req, body } = request;
    forward(
        &dashboard,
        Request::from(ops::ChangeQueueSettings { queue: path(&req, "queue")?, change: body.to_json() }),
    )
    .await
}

pub(crate) async fn patch_defaults(request: Settings<QueueDefaultsChange>) -> HttpResult {
    let JsonRequest { dashboard, body, .. } = request;
    forward(&dashboard, Request::from(ops::ChangeQueueDefaults { change: body.to_json() })).await
}
