//! Renders `/bulk`, the list of all bulk operations, newest first.

use actix_web::HttpRequest;
use askama::Template;
use windlass_protocol::requests::ops;

use super::bulk::BulkProgress;
use crate::Dashboard;
use crate::layout::{NavItem, PageLayout};
use crate::problem::{HttpResult, Problem};

#[derive(Template)]
#[template(path = "bulks.html", blocks = ["list"])]
pub(crate) struct BulkListPage {
    shell: PageLayout,
    operations: Vec<BulkProgress>,
}

super::fragments!(BulkListPage: "bulks" as_list);

/// Loads all bulk operations. The list needs no paging, because a node keeps at most a hundred.
pub(crate) async fn load(dashboard: &Dashboard, shell: PageLayout) -> Result<BulkListPage, Problem> {
    let views = dashboard.call(ops::ListBulks).await?;
    Ok(BulkListPage { shell, operations: views.into_iter().map(|view| BulkProgress { view }).collect() })
}

pub(crate) async fn show(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    let shell = PageLayout::of(&dashboard, &req, NavItem::Jobs);
    super::send(&req, &load(&dashboard, shell).await?)
}
