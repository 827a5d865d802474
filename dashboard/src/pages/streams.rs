//! Renders `/streams`, the list of streams with their size, age and lag.

use actix_web::HttpRequest;
use askama::Template;
use windlass_protocol::requests::{StreamView, ops};

use crate::layout::{NavItem, PageLayout};
use crate::problem::{HttpResult, Problem};
use crate::{Dashboard, format};

#[derive(Template)]
#[template(path = "streams.html", blocks = ["list"])]
pub(crate) struct StreamListPage {
    shell: PageLayout,
    streams: Vec<StreamView>,
}

super::fragments!(StreamListPage: "streams" as_list);

/// Returns the URL of a stream's page.
pub(super) fn address(stream: &StreamView) -> String {
    format!("/streams/{}", format::name_in_path(stream.name.as_str()))
}

/// Returns how many messages the listed readers of a stream have missed.
fn missed(stream: &StreamView) -> u64 {
    stream.consumers.iter().map(|reader| reader.missed).sum()
}

pub(crate) async fn load(dashboard: &Dashboard, shell: PageLayout) -> Result<StreamListPage, Problem> {
    Ok(StreamListPage { shell, streams: dashboard.call(ops::ListStreams).await? })
}

pub(crate) async fn show(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    let shell = PageLayout::of(&dashboard, &req, NavItem::Streams);
    super::send(&req, &load(&dashboard, shell).await?)
}
