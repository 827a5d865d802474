//! Renders `/audit`, the audit log.

use actix_web::HttpRequest;
use askama::Template;
use windlass_core::requests::{AuditEntry, AuditPage, Request};

use crate::Dashboard;
use crate::layout::{NavItem, PageLayout, parameter};
use crate::problem::{HttpResult, Problem};

/// The number of entries per page.
const SHOWN: u32 = 100;

#[derive(Template)]
#[template(path = "audit.html")]
struct AuditLogPage {
    shell: PageLayout,
    entries: Vec<AuditEntry>,
    older: Option<u64>,
}

async fn load(dashboard: &Dashboard, req: &HttpRequest) -> Result<AuditLogPage, Problem> {
    let before = parameter(req, "before").map(|text| {
        text.parse::<u64>().map_err(|_| {
            Problem::malformed(format!(
                "the parameter before must be the number of an audit entry, not {text:?}"
            ))
        })
    });
    let request = Request::ListAudit { before: before.transpose()?, limit: Some(SHOWN) };
    let AuditPage { entries, next } = dashboard.ask(request).await?;
    Ok(AuditLogPage { shell: PageLayout::of(dashboard, req, NavItem::Audit), entries, older: next })
}

pub(crate) async fn show(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    super::send(&req, &load(&dashboard, &req).await?)
}
