//! Handles `/live?page=…`, a stream of server-sent events that keeps an open page up to date.
//!
//! Each distinct view (page, filter, language) is rendered at most once a second, however many browsers show
//! it. A watch channel passes on the latest version only, so slow browsers need no extra memory. A browser
//! receives only the fragments that have changed for it. Views without viewers are not rendered.

use std::collections::{BTreeMap, HashMap};
use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use actix_web::http::StatusCode;
use actix_web::http::header::{self, ContentEncoding};
use actix_web::{HttpRequest, HttpResponse};
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, interval, interval_at};
use windlass_protocol::access::{Caller, Denial, Grant, Principal, QueuePattern, Role, allows};
use windlass_protocol::requests::{ApiError, ErrorCode};

use crate::Dashboard;
use crate::i18n::Lang;
use crate::layout::{NavItem, PageLayout, parameter};
use crate::pages::{Fragment, View};
use crate::problem::{HttpResult, Problem};

/// The interval at which a view is rendered.
const TICK: Duration = Duration::from_secs(1);
/// Interval of keep-alive messages, which detect closed browsers.
const KEEP_ALIVE: Duration = Duration::from_secs(10);
/// The maximum number of open streams. Each uses a connection and a little memory.
const STREAMS_MAX: usize = 1_000;
/// The maximum number of distinct views, each of which is rendered every second.
const VIEWS_MAX: usize = 200;
/// The maximum number of open streams per token, so that one token cannot use them all.
const STREAMS_PER_TOKEN_MAX: usize = STREAMS_MAX / 4;
/// The maximum number of distinct views that one token may start.
const VIEWS_PER_TOKEN_MAX: usize = VIEWS_MAX / 4;

/// Identifies a view that is rendered once for all viewers.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct ViewKey {
    view: View,
    lang: Lang,
    /// The page's URL. It is part of the key because the rendered buttons redirect back to it.
    here: String,
    /// The path below which a proxy serves the page.
    prefix: String,
    /// The viewer's role and queue patterns, on which the content depends.
    reach: (Role, Vec<QueuePattern>),
    /// Whether the viewer may see other namespaces.
    is_cluster_wide: bool,
}

/// The latest version of a view, or the name and data of the event that says why it could not be rendered.
type Rendering = Result<Arc<Vec<Fragment>>, (&'static str, String)>;

/// A view that is being rendered.
struct ActiveView {
    newest: watch::Sender<Option<Rendering>>,
    /// The caller that first requested the view.
    first: Principal,
}

type Views = BTreeMap<ViewKey, ActiveView>;

/// Number of open streams per token.
type Streams = Arc<Mutex<BTreeMap<Principal, usize>>>;

/// All open streams of a node.
#[derive(Default)]
pub(crate) struct LiveStreams {
    views: Mutex<Views>,
    streams: Streams,
    stop: watch::Sender<bool>,
}

/// Counts an open stream against its token's limit until the stream ends.
struct StreamPermit {
    streams: Streams,
    principal: Principal,
}

impl StreamPermit {
    /// Acquires a permit, or returns `None` if the token has reached its limit. Clients without a token count
    /// as one caller, and may use all streams.
    fn take(streams: &Streams, principal: &Principal) -> Option<StreamPermit> {
        let mut open = locked(streams);
        let count = open.entry(principal.clone()).or_default();
        if matches!(principal, Principal::Token(_)) && *count >= STREAMS_PER_TOKEN_MAX {
            return None;
        }
        *count += 1;
        Some(StreamPermit { streams: Arc::clone(streams), principal: principal.clone() })
    }
}

impl Drop for StreamPermit {
    fn drop(&mut self) {
        let mut open = locked(&self.streams);
        if let Some(count) = open.get_mut(&self.principal) {
            *count -= 1;
            if *count == 0 {
                open.remove(&self.principal);
            }
        }
    }
}

/// Locks a map, ignoring poisoning. The maps are consistent after every statement, so a panic elsewhere is
/// harmless.
fn locked<T>(map: &Mutex<T>) -> MutexGuard<'_, T> {
    map.lock().unwrap_or_else(PoisonError::into_inner)
}

impl LiveStreams {
    pub(crate) fn stop(&self) {
        self.stop.send_replace(true);
    }

    /// Resolves when the server begins to stop.
    pub(crate) async fn stopped(&self) {
        let _ = self.stop.subscribe().wait_for(|stopped| *stopped).await;
    }

    fn views(&self) -> MutexGuard<'_, Views> {
        locked(&self.views)
    }
}

/// Subscribes to a view, and starts rendering it if this is the first viewer.
fn watch_view(
    dashboard: &Dashboard,
    key: ViewKey,
    shell: PageLayout,
    principal: &Principal,
) -> Result<watch::Receiver<Option<Rendering>>, Problem> {
    let mut views = dashboard.inner.live.views();
    let streams: usize = views.values().map(|view| view.newest.receiver_count()).sum();
    if streams >= STREAMS_MAX {
        return Err(too_many("the namespace", STREAMS_MAX, "live pages"));
    }
    if let Some(view) = views.get(&key) {
        return Ok(view.newest.subscribe());
    }
    let own = || views.values().filter(|view| view.first == *principal).count();
    let is_token = matches!(principal, Principal::Token(_));
    if views.len() >= VIEWS_MAX {
        return Err(too_many("the namespace", VIEWS_MAX, "different live pages"));
    }
    if is_token && own() >= VIEWS_PER_TOKEN_MAX {
        return Err(too_many("this token", VIEWS_PER_TOKEN_MAX, "different live pages"));
    }
    let (newest, receiver) = watch::channel(None);
    views.insert(key.clone(), ActiveView { newest, first: principal.clone() });
    drop(views);
    // Render with the view's rights rather than the first viewer's session, so that rendering continues when
    // that session ends.
    let (role, queues) = key.reach.clone();
    // `Password` never expires either, but unlike `Process` it is valid in one namespace only.
    let principal = if key.is_cluster_wide { Principal::Process } else { Principal::Password };
    let caller = Caller { principal, grant: Grant { role, queues, topics: Vec::new() }, ..Caller::process() };
    actix_web::rt::spawn(render_while_watched(dashboard.on_behalf_of(Arc::new(caller)), key, shell));
    Ok(receiver)
}

fn too_many(holder: &str, max: usize, pages: &str) -> Problem {
    let text = format!("{holder} has reached its limit of {max} {pages}; close some, or reload later");
    ApiError::new(ErrorCode::Busy, text).into()
}

/// Renders a view every second while it has viewers.
async fn render_while_watched(dashboard: Dashboard, key: ViewKey, shell: PageLayout) {
    let mut ticks = interval(TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut stop = dashboard.inner.live.stop.subscribe();
    loop {
        tokio::select! {
            _ = ticks.tick() => {}
            _ = stop.wait_for(|stopped| *stopped) => break,
        }
        let drawn = key.view.fragments(&dashboard, shell.clone()).await;
        let drawn = drawn.map(Arc::new).map_err(|problem| {
            (if problem.status == StatusCode::NOT_FOUND { "gone" } else { "down" }, problem.detail)
        });
        let mut views = dashboard.inner.live.views();
        let Some(ActiveView { newest: sender, .. }) = views.get(&key) else { break };
        // The lock is held, so no viewer can subscribe between this check and the removal.
        if sender.receiver_count() == 0 {
            views.remove(&key);
            break;
        }
        sender.send_if_modified(|newest| {
            let changed = newest.as_ref() != Some(&drawn);
            if changed {
                *newest = Some(drawn);
            }
            changed
        });
    }
    if *dashboard.inner.live.stop.borrow() {
        dashboard.inner.live.views().remove(&key);
    }
}

/// The event stream to one browser, and the fragments that the browser has received so far.
struct Watcher {
    newest: watch::Receiver<Option<Rendering>>,
    stop: watch::Receiver<bool>,
    keep_alive: tokio::time::Interval,
    /// Resolves when the browser's token is no longer valid.
    leave: Pin<Box<dyn Future<Output = ()> + Send>>,
    sent: HashMap<&'static str, String>,
    was_down: bool,
    _permit: StreamPermit,
}

impl Watcher {
    /// The next bytes for the browser; `None` ends the stream.
    async fn next(&mut self) -> Option<Bytes> {
        loop {
            tokio::select! {
                changed = self.newest.changed() => changed.ok()?,
                _ = self.keep_alive.tick() => return Some(Bytes::from_static(b": alive\n\n")),
                _ = self.stop.wait_for(|stopped| *stopped) => return None,
                () = &mut self.leave => return None,
            }
            if let Some(bytes) = self.pending_events() {
                return Some(bytes);
            }
        }
    }

    /// Events for the fragments that have changed since the last call.
    fn pending_events(&mut self) -> Option<Bytes> {
        let drawing = self.newest.borrow_and_update().clone()?;
        let mut out = String::new();
        match drawing {
            Ok(fragments) => {
                if std::mem::take(&mut self.was_down) {
                    event(&mut out, "up", "");
                }
                for fragment in fragments.iter() {
                    if self.sent.get(fragment.id) != Some(&fragment.html) {
                        event(&mut out, "patch", &fragment.html);
                        self.sent.insert(fragment.id, fragment.html.clone());
                    }
                }
            }
            Err((name, reason)) => {
                self.was_down = true;
                event(&mut out, name, &reason);
            }
        }
        (!out.is_empty()).then(|| Bytes::from(out))
    }
}

/// Writes one server-sent event, with the prefix `data:` before every line of its data.
fn event(out: &mut String, name: &str, data: &str) {
    out.push_str("event: ");
    out.push_str(name);
    for line in data.split(['\n', '\r']) {
        out.push_str("\ndata: ");
        out.push_str(line);
    }
    out.push_str("\n\n");
}

pub(crate) async fn stream(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    let page = parameter(&req, "page").unwrap_or_default();
    let Some(view) = View::of(&page) else {
        return Err(Problem::not_found(format!("the page {page:?} has no live updates")));
    };
    if *dashboard.inner.live.stop.borrow() {
        return Err(ApiError::new(ErrorCode::Unavailable, "the node is stopping").into());
    }
    let mut shell = PageLayout::of(&dashboard, &req, NavItem::Nowhere);
    shell.here.clone_from(&page);
    let caller = Arc::clone(dashboard.known()?);
    allows(&caller.grant, view.operation(), None).map_err(|refused| {
        let text = refused.to_string();
        dashboard.refused(&req, Denial::Right, &text);
        ApiError::new(ErrorCode::Denied, text)
    })?;
    let permit = StreamPermit::take(&dashboard.inner.live.streams, &caller.principal)
        .ok_or_else(|| too_many("this token", STREAMS_PER_TOKEN_MAX, "live pages"))?;
    view.check_exists(&dashboard).await?;
    let reach = (caller.grant.role, caller.grant.queues.clone());
    let key = ViewKey {
        view,
        lang: shell.lang,
        here: page,
        prefix: shell.prefix.clone(),
        reach,
        is_cluster_wide: dashboard.is_cluster_wide(),
    };
    let mut keep_alive = interval_at(Instant::now() + KEEP_ALIVE, KEEP_ALIVE);
    keep_alive.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut newest = watch_view(&dashboard, key, shell, &caller.principal)?;
    // Send the current version immediately, since this browser has not seen it.
    newest.mark_changed();
    let watcher = Watcher {
        newest,
        stop: dashboard.inner.live.stop.subscribe(),
        keep_alive,
        leave: dashboard.inner.backend.leave(&caller),
        sent: HashMap::new(),
        was_down: false,
        _permit: permit,
    };
    // Make the browser reconnect two seconds after it loses the stream.
    let greeting = stream::iter([Ok::<_, actix_web::Error>(Bytes::from_static(b"retry: 2000\n\n"))]);
    let events = stream::unfold(watcher, |mut watcher| async move {
        let bytes = watcher.next().await?;
        Some((Ok(bytes), watcher))
    });
    Ok(HttpResponse::Ok()
        .content_type("text/event-stream")
        .insert_header((header::CACHE_CONTROL, "no-store"))
        .insert_header(("x-accel-buffering", "no"))
        // Prevents compression, which would delay events.
        .insert_header(ContentEncoding::Identity)
        .streaming(greeting.chain(events)))
}

#[cfg(test)]
mod tests {
    use windlass_protocol::access::AccessTokenId;

    use super::*;

    #[test]
    fn one_token_cannot_use_all_streams() {
        let streams = Streams::default();
        let take = |principal: &Principal| StreamPermit::take(&streams, principal);
        let (one, other) = (Principal::Token(AccessTokenId(1)), Principal::Token(AccessTokenId(2)));
        let mut held: Vec<_> = (0..STREAMS_PER_TOKEN_MAX).map(|_| take(&one).expect("a permit")).collect();
        assert!(take(&one).is_none() && take(&other).is_some());
        held.pop();
        assert!(take(&one).is_some());
        // Clients without a token count as one caller, to which the limit per token does not apply.
        let everybody: Vec<_> = (0..=STREAMS_PER_TOKEN_MAX).map(|_| take(&Principal::Anyone)).collect();
        assert!(everybody.iter().all(Option::is_some));
        drop((held, everybody));
        assert!(locked(&streams).is_empty());
    }

    #[test]
    fn line_breaks_in_data_cannot_inject_an_event() {
        let mut out = String::new();
        event(&mut out, "patch", "<p>\nevent: evil\r\rdata: x</p>");
        assert_eq!(out, "event: patch\ndata: <p>\ndata: event: evil\ndata: \ndata: data: x</p>\n\n");
    }
}
