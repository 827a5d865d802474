//! Provides the layout that all pages share: language, theme, navigation and the notice after an action.

use std::collections::BTreeSet;

use actix_web::HttpRequest;
use actix_web::cookie::{Cookie, SameSite, time::Duration};
use actix_web::http::header;
use askama::Template;

use windlass_protocol::access::Role;
use windlass_protocol::access::{Need, Operation, Principal};
use windlass_protocol::namespace::NamespaceName;
use windlass_protocol::time::Timestamp;

use crate::format::encode;
use crate::i18n::Lang;
use crate::{Dashboard, assets, base_path};

/// Cookie with the chosen language.
pub(crate) const LANG_COOKIE: &str = "windlass_lang";
/// The cookie with the chosen theme, `light` or `dark`. Without it, the system's preference applies.
pub(crate) const THEME_COOKIE: &str = "windlass_theme";
/// Cookie with a message that the next page shows once.
pub(crate) const NOTICE_COOKIE: &str = "windlass_notice";

/// The highlighted item of the navigation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NavItem {
    Overview,
    Failures,
    Queues,
    Jobs,
    Workflows,
    Workers,
    Cluster,
    Namespaces,
    Schedules,
    Exchanges,
    Streams,
    Budgets,
    Audit,
    Tokens,
    Enqueue,
    Docs,
    Nowhere,
}

/// An item of the navigation.
pub(crate) struct NavEntry {
    pub(crate) href: &'static str,
    pub(crate) text: &'static str,
    pub(crate) icon: &'static str,
    pub(crate) here: bool,
    pub(crate) shortcut: &'static str,
    /// Whether the item is about the server rather than about jobs. Such items are smaller.
    pub(crate) is_minor: bool,
}

/// An item of the namespace switcher.
pub(crate) struct SwitcherEntry {
    pub(crate) href: String,
    pub(crate) name: String,
    pub(crate) here: bool,
}

/// The shared layout of a page, as one user sees it.
#[derive(Debug, Clone)]
pub(crate) struct PageLayout {
    pub(crate) lang: Lang,
    /// `light`, `dark` or `auto`.
    pub(crate) theme: &'static str,
    pub(crate) place: NavItem,
    /// The path below which a proxy serves the dashboard, or an empty text.
    pub(crate) prefix: String,
    pub(crate) version: String,
    pub(crate) badge: Option<String>,
    /// Whether to hide all controls that make changes, because the node or the user's role is read-only.
    pub(crate) read_only: bool,
    /// Whether the visitor has the role `support`.
    pub(crate) hides_data: bool,
    /// Whether the server accepts changes at all.
    pub(crate) takes_changes: bool,
    pub(crate) may_enqueue: bool,
    /// The operations that the visitor may perform.
    pub(crate) allowed: BTreeSet<Operation>,
    /// The time at which the page is rendered.
    pub(crate) now: Timestamp,
    /// Name of the visitor's token; `None` without authentication, and before signing in.
    pub(crate) visitor: Option<String>,
    /// False if a proxy has signed the visitor in.
    pub(crate) may_sign_out: bool,
    /// Whether the visitor still has to sign in.
    pub(crate) signed_out: bool,
    /// The URL of this page, for links that return to it.
    pub(crate) here: String,
    /// Message about the previous action.
    pub(crate) notice: Option<String>,
    /// Host and port in the visitor's address bar.
    pub(crate) host: String,
    pub(crate) native_addr: Option<String>,
    /// The namespace of the page.
    pub(crate) namespace: NamespaceName,
    /// The namespaces that the visitor may list. Empty if `default` is the only one.
    pub(crate) namespaces: Vec<NamespaceName>,
    /// Whether the visitor is signed in to all namespaces.
    pub(crate) may_switch: bool,
}

/// The header and the menus. Like [`Footer`], they are not a part of `base.html`, because askama compiles
/// that file again for each page.
#[derive(Template)]
#[template(path = "base_navigation.html")]
pub(crate) struct Navigation<'a> {
    shell: &'a PageLayout,
}

/// The footer and the dialogs.
#[derive(Template)]
#[template(path = "base_footer.html")]
pub(crate) struct Footer<'a> {
    shell: &'a PageLayout,
}

impl PageLayout {
    pub(crate) fn navigation(&self) -> Navigation<'_> {
        Navigation { shell: self }
    }

    pub(crate) fn footer(&self) -> Footer<'_> {
        Footer { shell: self }
    }

    /// Builds the layout for a request.
    pub(crate) fn of(dashboard: &Dashboard, req: &HttpRequest, place: NavItem) -> PageLayout {
        let cookie = |name: &str| req.cookie(name).map(|cookie| cookie.value().to_owned());
        let options = dashboard.options();
        let lang = lang_of(req);
        let theme = match cookie(THEME_COOKIE).as_deref() {
            Some("light") => "light",
            Some("dark") => "dark",
            _ => "auto",
        };
        let caller = dashboard.caller.as_ref();
        let may = |need| caller.is_some_and(|caller| caller.grant.role.allows(need));
        let host = req.headers().get(header::HOST).and_then(|v| v.to_str().ok()).unwrap_or("127.0.0.1:7420");
        let namespace = dashboard.inner.namespace.clone();
        let may_switch = dashboard.is_cluster_wide();
        let manages = || caller.is_some_and(|caller| !dashboard.inner.backend.is_confined(caller));
        let may_list =
            may_switch && may(Need::Read) || namespace.is_default() && may(Need::Manage) && manages();
        let is_allowed =
            |it: &Operation| caller.is_some_and(|caller| dashboard.inner.backend.allows(caller, *it));
        let names = may_list.then(|| dashboard.gateway.names());
        PageLayout {
            namespace,
            namespaces: names.filter(|names| names.len() > 1).unwrap_or_default(),
            may_switch,
            lang,
            theme,
            place,
            prefix: base_path::proxy_prefix(req.headers()).to_owned(),
            version: options.version.clone(),
            badge: options.badge.clone(),
            read_only: options.read_only || !may(Need::Steer),
            hides_data: caller.is_some_and(|caller| caller.grant.role == Role::Support),
            takes_changes: !options.read_only,
            allowed: Operation::ALL.iter().copied().filter(is_allowed).collect(),
            now: dashboard.now(),
            may_enqueue: !options.read_only && may(Need::Enqueue),
            visitor: caller.filter(|c| c.principal != Principal::Anyone).map(|c| c.name.clone()),
            signed_out: caller.is_none(),
            may_sign_out: !req.headers().contains_key("windlass-user"),
            here: without_lang(req),
            notice: cookie(NOTICE_COOKIE).and_then(|value| read_notice(lang, &value)),
            host: host.to_owned(),
            native_addr: options.native_addr.clone(),
        }
    }

    /// Whether the visitor may perform an operation on at least some queues.
    pub(crate) fn may(&self, operation: Operation) -> bool {
        self.allowed.contains(&operation)
    }

    pub(crate) fn may_read(&self) -> bool {
        self.may(Operation::GetOverview)
    }

    pub(crate) fn sees_all_queues(&self) -> bool {
        self.may(Operation::ListConnections)
    }

    /// Returns the URL of the first page that the visitor may open, and the key of its name.
    pub(crate) fn home(&self) -> (&'static str, &'static str) {
        match (self.may_read() || self.signed_out, self.may_enqueue) {
            (true, _) => ("/", "nav.overview"),
            (false, true) => ("/enqueue", "nav.enqueue"),
            (false, false) => ("/docs/api", "nav.api"),
        }
    }

    /// Returns the URL prefix of this version's style sheet and scripts.
    pub(crate) fn assets(&self) -> &'static str {
        assets::prefix()
    }

    /// Returns the items of the navigation menu.
    pub(crate) fn entries(&self) -> Vec<NavEntry> {
        let entry = |href, key, icon, place, shortcut| NavEntry {
            href,
            text: self.lang.t(key),
            icon,
            here: self.place == place,
            shortcut,
            is_minor: matches!(
                place,
                NavItem::Cluster | NavItem::Namespaces | NavItem::Audit | NavItem::Tokens | NavItem::Docs
            ),
        };
        let mut entries = vec![
            entry("/", "nav.overview", "overview", NavItem::Overview, "g o"),
            entry("/failures", "nav.failures", "dead", NavItem::Failures, "g f"),
            entry("/queues", "nav.queues", "queue", NavItem::Queues, "g q"),
            entry("/jobs", "nav.jobs", "job", NavItem::Jobs, "g j"),
            entry("/workflows", "nav.workflows", "workflow", NavItem::Workflows, "g r"),
            entry("/workers", "nav.workers", "worker", NavItem::Workers, "g w"),
            entry("/schedules", "nav.schedules", "schedule", NavItem::Schedules, "g s"),
            entry("/budgets", "nav.budgets", "budget", NavItem::Budgets, "g b"),
            entry("/exchanges", "nav.exchanges", "exchange", NavItem::Exchanges, "g x"),
            entry("/streams", "nav.streams", "stream", NavItem::Streams, "g m"),
            entry("/cluster", "nav.cluster", "cluster", NavItem::Cluster, "g c"),
        ];
        entries.retain(|_| self.may_read());
        if !self.namespaces.is_empty() && self.sees_all_queues() {
            // Namespaces are managed in `default`.
            entries.push(entry(
                "/n/default/namespaces",
                "nav.namespaces",
                "namespace",
                NavItem::Namespaces,
                "g n",
            ));
        }
        if self.may(Operation::ListAudit) {
            entries.push(entry("/audit", "nav.audit", "check", NavItem::Audit, "g l"));
        }
        if self.may(Operation::ListTokens) {
            entries.push(entry("/tokens", "nav.tokens", "key", NavItem::Tokens, "g k"));
        }
        entries.push(entry("/docs/api", "nav.api", "code", NavItem::Docs, "g a"));
        entries
    }

    /// Returns the prefix of the namespace's URLs, for scripts and for commands that a page shows. Links get
    /// it automatically.
    pub(crate) fn base(&self) -> String {
        self.prefix.clone() + &base_path::of(&self.namespace)
    }

    /// Returns the option that makes a command use this namespace, with a leading space. Empty for `default`.
    pub(crate) fn namespace_option(&self) -> String {
        if self.namespace.is_default() { String::new() } else { format!(" --namespace {}", self.namespace) }
    }

    /// Returns the items of the namespace switcher, which lead to the same section in each namespace.
    pub(crate) fn switcher(&self) -> Vec<SwitcherEntry> {
        let section =
            self.entries().into_iter().find(|entry| entry.here && self.place != NavItem::Namespaces);
        let path = section.map_or(self.home().0, |entry| entry.href);
        let entry = |name: &NamespaceName| SwitcherEntry {
            href: format!("{}{path}", base_path::explicit(name)),
            name: name.to_string(),
            here: *name == self.namespace,
        };
        self.namespaces.iter().filter(|_| self.may_switch).map(entry).collect()
    }

    /// Returns this page's URL with another value for a query parameter. Other changes than that of the
    /// language lead to the first page of a list.
    pub(crate) fn here_with(&self, name: &str, value: &str) -> String {
        let (path, query) = self.here.split_once('?').unwrap_or((&self.here, ""));
        let is_replaced = |pair: &&str| {
            pair.split('=').next().is_some_and(|key| key == name || key == "page" && name != "lang")
        };
        let kept: String = query
            .split('&')
            .filter(|pair| !pair.is_empty() && !is_replaced(pair))
            .flat_map(|pair| [pair, "&"])
            .collect();
        format!("{path}?{kept}{name}={}", encode(value))
    }

    /// Returns the value of a parameter in this page's URL, unless it is empty.
    pub(crate) fn exact_parameter(&self, name: &str) -> Option<String> {
        let found = pairs(self.here.split_once('?')?.1).find(|(key, _)| key == name);
        found.map(|(_, value)| value).filter(|value| !value.is_empty())
    }

    /// Like [`exact_parameter`](PageLayout::exact_parameter), without the spaces around the value.
    pub(crate) fn parameter(&self, name: &str) -> Option<String> {
        self.exact_parameter(name).map(|value| value.trim().to_owned()).filter(|value| !value.is_empty())
    }
}

/// The language of a request: from the URL, then from the cookie, then from the browser's preferences.
pub(crate) fn lang_of(req: &HttpRequest) -> Lang {
    let asked = parameter(req, "lang").and_then(|tag| Lang::of_tag(&tag));
    let chosen = || req.cookie(LANG_COOKIE).and_then(|cookie| Lang::of_tag(cookie.value()));
    let preferred = || {
        let header = req.headers().get(header::ACCEPT_LANGUAGE)?;
        Lang::of_accept(header.to_str().ok()?)
    };
    asked.or_else(chosen).or_else(preferred).unwrap_or_default()
}

/// The first value of a query parameter.
pub(crate) fn parameter(req: &HttpRequest, name: &str) -> Option<String> {
    pairs(req.query_string()).find(|(key, _)| key == name).map(|(_, value)| value)
}

/// Returns the name of the first parameter whose name or value is not UTF-8. Such requests are refused,
/// because ignoring the parameter could change their meaning.
pub(crate) fn broken_pair(text: &str) -> Option<&str> {
    let is_broken = |pair: &&str| crate::api::percent_decode(pair).is_none();
    text.split('&').find(is_broken).map(|pair| pair.split('=').next().unwrap_or(pair))
}

/// Decodes the name-value pairs of a query string or form. The caller must have checked it with
/// [`broken_pair`].
pub(crate) fn pairs(text: &str) -> impl Iterator<Item = (String, String)> + '_ {
    form_urlencoded::parse(text.as_bytes()).into_owned()
}

/// Returns the request's path and query without the `lang` parameter, since the language is stored in a
/// cookie.
fn without_lang(req: &HttpRequest) -> String {
    let kept: Vec<&str> =
        req.query_string().split('&').filter(|pair| !pair.is_empty() && !pair.starts_with("lang=")).collect();
    let path = crate::gateway::base64_names::to_link(req.uri().path());
    if kept.is_empty() { path } else { format!("{path}?{}", kept.join("&")) }
}

/// A cookie for this site only, valid for a number of seconds.
pub(crate) fn cookie(name: &'static str, value: String, seconds: i64) -> Cookie<'static> {
    // The cookie is not `HttpOnly`, so that scripts can apply a new language or theme immediately. These
    // values are not secret.
    Cookie::build(name, value)
        .path("/")
        // With `Strict`, a link in an alert would open the dashboard without its cookies.
        .same_site(SameSite::Lax)
        .max_age(Duration::seconds(seconds))
        .finish()
}

/// One year in seconds, the lifetime of the language cookie.
pub(crate) const YEAR: i64 = 365 * 24 * 3600;

/// Returns the notice for a cookie value of the form `key:count`. The cookie never supplies the text itself.
fn read_notice(lang: Lang, value: &str) -> Option<String> {
    let (key, count) = value.split_once(':')?;
    let count = count.parse().ok()?;
    let known = key.len() < 40 && key.bytes().all(|b| b.is_ascii_lowercase() || b == b'_');
    known.then(|| notice_text(lang, key, count))
}

/// Returns the translated text of a notice, in singular or plural according to `count`.
pub(crate) fn notice_text(lang: Lang, key: &str, count: u64) -> String {
    if count == 1 {
        lang.t(&format!("notice.{key}")).to_owned()
    } else {
        lang.fill(&format!("notice.{key}_many"), &[("n", &crate::format::number(count))])
    }
}
