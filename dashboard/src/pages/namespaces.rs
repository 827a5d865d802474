//! Renders `/namespaces`, which lists all namespaces with their owners, load and quotas.

use actix_web::HttpRequest;
use askama::Template;
use windlass_protocol::namespace::NamespaceState;
use windlass_protocol::requests::{NamespaceView, ops};

use crate::layout::{NavItem, PageLayout};
use crate::problem::{HttpResult, Problem};
use crate::ui::{self, Ask, Button, Html};
use crate::{Dashboard, base_path, format};

/// A row for one namespace.
struct NamespaceRow {
    view: NamespaceView,
    delete: Html,
}

impl NamespaceRow {
    /// The URL of the namespace's overview.
    fn page(&self) -> String {
        format!("{}/", base_path::explicit(&self.view.name))
    }

    fn state(&self, shell: &PageLayout) -> Html {
        let (class, key) = match self.view.state {
            NamespaceState::Creating => ("scheduled", "namespaces.creating"),
            _ if self.view.is_unknown() => ("retrying", "namespaces.unknown"),
            NamespaceState::Active if self.view.error.is_some() && self.view.owner.is_some() => {
                ("retrying", "namespaces.refusing")
            }
            NamespaceState::Active if self.view.error.is_some() => ("dead", "namespaces.failed"),
            NamespaceState::Active if self.view.owner.is_none() => ("retrying", "cluster.nobody"),
            NamespaceState::Active => ("succeeded", "namespaces.active"),
            _ => ("cancelled", "namespaces.deleting"),
        };
        ui::label(class, shell.lang.t(key))
    }

    fn pin(&self, shell: &PageLayout) -> String {
        let pinned = |node: &String| shell.lang.fill("namespaces.pinned", &[("node", node)]);
        self.view.pin.as_ref().map(pinned).unwrap_or_default()
    }

    fn rate(&self) -> String {
        format::rate(self.view.figures.rate)
    }

    fn size(&self) -> String {
        with_limit(self.view.figures.bytes, self.view.settings.max_bytes, format::bytes)
    }

    fn connections(&self) -> String {
        let max = self.view.settings.max_connections.map(u64::from);
        with_limit(self.view.figures.connections.into(), max, format::number)
    }
}

/// Formats a value, followed by its limit if there is one.
fn with_limit(value: u64, limit: Option<u64>, text: fn(u64) -> String) -> String {
    limit.map_or_else(|| text(value), |limit| format!("{} / {}", text(value), text(limit)))
}

#[derive(Template)]
#[template(path = "namespaces.html", blocks = ["list"])]
pub(crate) struct NamespaceListPage {
    shell: PageLayout,
    rows: Vec<NamespaceRow>,
    /// Whether any namespace has its own database.
    has_databases: bool,
}

impl NamespaceListPage {
    /// States the memory that a node needs to run all namespaces.
    fn memory(&self) -> String {
        let sum = self.rows.iter().map(|row| row.view.figures.memory_limit_bytes).sum();
        self.shell.lang.fill("namespaces.memory", &[("size", &format::bytes(sum))])
    }
}

super::fragments!(NamespaceListPage: "namespaces" as_list);

pub(crate) async fn load(dashboard: &Dashboard, shell: PageLayout) -> Result<NamespaceListPage, Problem> {
    let views = dashboard.call(ops::ListNamespaces).await?;
    let has_databases = views.iter().any(|view| view.database.is_some());
    let rows = views.into_iter().map(|view| NamespaceRow { delete: delete(&shell, &view), view }).collect();
    Ok(NamespaceListPage { shell, rows, has_databases })
}

/// The button that deletes a namespace. The server refuses to delete one that has jobs or schedules.
fn delete(shell: &PageLayout, view: &NamespaceView) -> Html {
    if !shell.namespace.is_default() || view.name.is_default() || view.state != NamespaceState::Active {
        return Html(String::new());
    }
    let fields = [("name", view.name.as_str())];
    let confirm = Some(Ask::new(shell.lang, "namespace_delete", &fields));
    let (action, text) = ("namespace:delete", shell.lang.t("action.delete"));
    let (icon, class) = ("delete", "danger");
    Button { action, fields: &fields, text, icon, slim: true, class, confirm, back: "" }.html(shell)
}

pub(crate) async fn show(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    let shell = PageLayout::of(&dashboard, &req, NavItem::Namespaces);
    super::send(&req, &load(&dashboard, shell).await?)
}
