//! Renders `/audit`, the audit log.

use std::collections::BTreeSet;

use actix_web::HttpRequest;
use askama::Template;
use windlass_protocol::limits;
use windlass_protocol::requests::{AuditEntry, ops};

use super::parts::listing::Listing;
use crate::Dashboard;
use crate::layout::{NavItem, PageLayout, parameter};
use crate::problem::{HttpResult, Problem};

/// The number of entries per page.
const SHOWN: usize = 100;

#[derive(Template)]
#[template(path = "audit.html")]
struct AuditLogPage {
    shell: PageLayout,
    listing: Listing,
    entries: Vec<AuditEntry>,
    older: Option<u64>,
}

impl AuditLogPage {
    fn outcome(&self, entry: &AuditEntry) -> String {
        // The end of such an operation has an entry of its own, with the count.
        match entry.operation.strip_suffix(".start") {
            Some("queue.purge" | "bulk") => self.shell.lang.t("audit.started").to_owned(),
            _ => self.shell.lang.count("audit.done", entry.count),
        }
    }
}

/// Removes the start of each purge whose end is listed too. The start only matters if a crash has ended it.
fn fold_purges(entries: &mut Vec<AuditEntry>) {
    let mut ended = BTreeSet::new();
    entries.retain(|entry| {
        let purge = || (entry.from.clone(), entry.target.clone());
        if entry.operation == "queue.purge" {
            ended.insert(purge());
        }
        entry.operation != "queue.purge.start" || !ended.remove(&purge())
    });
}

async fn load(dashboard: &Dashboard, req: &HttpRequest) -> Result<AuditLogPage, Problem> {
    let before = parameter(req, "before").map(|text| {
        text.parse::<u64>().map_err(|_| {
            Problem::malformed(format!(
                "the parameter before must be the number of an audit entry, not {text:?}"
            ))
        })
    });
    let shell = PageLayout::of(dashboard, req, NavItem::Audit);
    let (listing, mut before, mut entries) =
        (Listing::of(&shell, &["time"])?, before.transpose()?, Vec::new());
    let matches = |entry: &AuditEntry| {
        let error = entry.error.as_deref().unwrap_or_default();
        listing.matches([&*entry.who, &entry.from, &entry.operation, &entry.target, error])
    };
    // The log has a limited number of entries, so a search may read all of them.
    loop {
        let page = dashboard.call(ops::ListAudit { before, limit: Some(limits::PAGE_MAX) }).await?;
        entries.extend(page.entries.into_iter().filter(matches));
        before = page.next;
        if before.is_none() || entries.len() > 2 * SHOWN {
            break;
        }
    }
    fold_purges(&mut entries);
    let older = entries.get(SHOWN).map(|next| next.seq + 1).or(before);
    entries.truncate(SHOWN);
    Ok(AuditLogPage { shell, listing, entries, older })
}

pub(crate) async fn show(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    super::send(&req, &load(&dashboard, &req).await?)
}
