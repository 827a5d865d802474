//! Handles `/tokens`, which lists, creates and revokes the access tokens of a namespace.

use actix_web::HttpRequest;
use actix_web::http::StatusCode;
use askama::Template;
use windlass_protocol::access::{QueuePattern, TokenRole, plain_name};
use windlass_protocol::quantity;
use windlass_protocol::requests::{AccessTokenSpec, AccessTokenView, CreatedAccessToken, ops};
use windlass_protocol::time::millis;

use super::Fields;
use crate::layout::{NavItem, PageLayout};
use crate::problem::{HttpResult, Problem};
use crate::ui::{Ask, Button, Html};
use crate::{Dashboard, pages};

const ROLES: [&str; 7] = ["producer", "web", "worker", "support", "viewer", "operator", "admin"];

#[derive(Template)]
#[template(path = "tokens.html")]
struct TokenPage {
    shell: PageLayout,
    rows: Vec<TokenRow>,
    fields: Fields,
    /// The secret of the token that was just created.
    secret: Option<String>,
    error: Option<String>,
}

impl TokenPage {
    fn is_chosen(&self, role: &str) -> bool {
        self.fields.get("role") == role
    }
}

struct TokenRow {
    name: String,
    role: TokenRole,
    queues: String,
    topics: String,
    view: AccessTokenView,
}

impl TokenRow {
    fn of(view: AccessTokenView) -> TokenRow {
        TokenRow {
            name: plain_name(&view.name).to_owned(),
            role: TokenRole::of(&view.name, view.role),
            queues: Vec::from_iter(view.queues.iter().map(QueuePattern::as_str)).join(", "),
            topics: view.topics.join(", "),
            view,
        }
    }

    fn revoke(&self, shell: &PageLayout) -> Html {
        let fields = [("token", &*self.view.id.to_string()), ("name", &self.name)];
        let confirm = Some(Ask::new(shell.lang, "token_revoke", &fields));
        let (text, class) = (shell.lang.t("tokens.revoke"), "small danger");
        Button {
            action: "token:revoke",
            fields: &fields,
            text,
            icon: "delete",
            class,
            confirm,
            ..Button::default()
        }
        .html(shell)
    }
}

async fn page(dashboard: &Dashboard, req: &HttpRequest) -> Result<TokenPage, Problem> {
    let tokens = dashboard.call(ops::ListTokens).await?;
    Ok(TokenPage {
        shell: PageLayout::of(dashboard, req, NavItem::Tokens),
        rows: tokens.into_iter().map(TokenRow::of).collect(),
        fields: Fields(Vec::new()),
        secret: None,
        error: None,
    })
}

pub(crate) async fn show(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    pages::send(&req, &page(&dashboard, &req).await?)
}

async fn create(dashboard: &Dashboard, fields: &Fields) -> Result<CreatedAccessToken, Problem> {
    let (name, role) =
        fields.get("role").parse::<TokenRole>()?.to_stored(fields.get("name").trim().to_owned())?;
    let queues = fields.list("queues").iter().map(|pattern| pattern.parse()).collect::<Result<_, _>>()?;
    let lifetime = fields.given("expires").map(quantity::duration).transpose();
    let expires_in_ms = lifetime.map_err(|why| Problem::invalid(format!("the lifetime: {why}")))?.map(millis);
    let spec =
        AccessTokenSpec { name, role, queues, topics: fields.list("topics"), expires_in_ms, faktory: false };
    Ok(dashboard.call(ops::CreateToken { spec }).await?)
}

pub(crate) async fn submit(dashboard: Dashboard, req: HttpRequest, fields: Fields) -> HttpResult {
    // The list is read first, because the first token ends the access of a visitor who has none.
    let mut page = page(&dashboard, &req).await?;
    match create(&dashboard, &fields).await {
        Ok(made) => {
            page.secret = Some(made.secret);
            // The response must be small enough to be kept, so that a second click still shows the secret.
            page.rows = vec![TokenRow::of(made.view)];
            pages::send_with(&req, StatusCode::CREATED, &page)
        }
        Err(problem) => {
            (page.fields, page.error) = (fields, Some(problem.detail));
            pages::send_with(&req, problem.status, &page)
        }
    }
}
