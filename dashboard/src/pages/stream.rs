//! Renders `/streams/{stream}`: the limits and readers of a stream, and a page of its messages.

use actix_web::HttpRequest;
use actix_web::http::StatusCode;
use askama::Template;
use windlass_protocol::id::QueueName;
use windlass_protocol::requests::{
    ReadStream, StreamConsumer, StreamMessage, StreamPage, StreamStart, StreamView, ops,
};

use crate::Dashboard;
use crate::api::path;
use crate::api::streams::start_of;
use crate::format::{self, encode};
use crate::layout::{NavItem, PageLayout};
use crate::problem::{HttpResult, Problem};

/// The number of messages on a page.
const ROWS: u32 = 50;
/// The maximum number of reads for one page. A read ends early if few messages match.
const READS_MAX: usize = 10;
/// The maximum number of characters of a payload in the row, and in its unfolded form.
const PREVIEW_CHARS: (usize, usize) = (120, 10_000);

#[derive(Template)]
#[template(path = "stream.html", blocks = ["state"])]
pub(crate) struct StreamDetailPage {
    shell: PageLayout,
    stream: StreamView,
    /// The messages. They are not updated live, so that they stay in place while they are read.
    found: Result<StreamPage, Problem>,
}

super::fragments!(StreamDetailPage: "stream-state" as_state);

impl StreamDetailPage {
    fn typed(&self, name: &str) -> String {
        self.shell.parameter(name).map(|text| text.trim().to_owned()).unwrap_or_default()
    }

    /// Returns the URL of the messages from `start` on, with the same topic and filter.
    fn address(&self, start: impl std::fmt::Display) -> String {
        let (topic, filter) = (encode(&self.typed("topic")), encode(&self.typed("filter")));
        format!("{}?from={start}&topic={topic}&filter={filter}", super::streams::address(&self.stream))
    }

    /// Returns the readers that the visitor can move.
    fn movable(&self) -> Vec<&StreamConsumer> {
        let can_move = |it: &&StreamConsumer| it.seek(self.stream.name.clone(), StreamStart::First).is_some();
        self.stream.consumers.iter().filter(|_| !self.shell.read_only).filter(can_move).collect()
    }

    fn consumer_expiry(&self) -> Option<String> {
        self.stream.consumer_expiry_ms.map(|ms| format::duration(self.shell.lang, ms))
    }

    fn limits(&self) -> [String; 2] {
        let (lang, limits) = (self.shell.lang, self.stream.limits());
        [limits.max_age_ms.map(|ms| format::duration(lang, ms)), limits.max_bytes.map(format::bytes)]
            .map(|limit| limit.unwrap_or_else(|| lang.t("streams.no_limit").to_owned()))
    }

    /// Returns the beginning of a payload, and as much of it as the page shows.
    fn payload(&self, message: &StreamMessage) -> [String; 2] {
        let (payload, (short, long)) = (&message.payload, PREVIEW_CHARS);
        let Ok(text) = str::from_utf8(&payload.data) else {
            let size = format::bytes(payload.data.len() as u64);
            return [(); 2]
                .map(|()| format!("{}, {size} ({})", payload.mime(), self.shell.lang.t("streams.binary")));
        };
        [short, long].map(|chars| format::shortened(text, chars))
    }

    async fn read(&self, dashboard: &Dashboard) -> Result<StreamPage, Problem> {
        let (from, topic, filter) = (self.typed("from"), self.typed("topic"), self.typed("filter"));
        let from = match from.as_str() {
            "" if topic.is_empty() && filter.is_empty() => {
                StreamStart::Offset(self.stream.end.saturating_sub(ROWS.into()))
            }
            "" => StreamStart::First,
            typed => start_of(typed)?,
        };
        let topics = Some(topic).filter(|topic| !topic.is_empty()).into_iter().collect();
        let stream = self.stream.name.clone();
        let mut read =
            ReadStream { stream, from, topics, filter, skip_deleted: true, ..ReadStream::default() };
        let mut all = StreamPage::default();
        for _ in 0..READS_MAX {
            read.limit = Some(ROWS - all.messages.len() as u32);
            let page = dashboard.call(read.clone()).await?;
            (all.next, all.end, read.from) = (page.next, page.end, StreamStart::Offset(page.next));
            all.messages.extend(page.messages);
            if all.next >= all.end || all.messages.len() >= ROWS as usize {
                break;
            }
        }
        Ok(all)
    }
}

/// Identifies a reader in a form. A queue and a consumer may have the same name.
pub(crate) fn key_of(reader: &StreamConsumer) -> String {
    format!("{}:{}", if reader.is_queue { "queue" } else { "consumer" }, encode(&reader.name))
}

/// Returns the URL of a subscribed queue's page, or `None` for a consumer.
fn queue_address(reader: &StreamConsumer) -> Option<String> {
    QueueName::new(&reader.name).ok().filter(|_| reader.is_queue).map(|queue| format::queue_address(&queue))
}

pub(crate) async fn load(
    dashboard: &Dashboard,
    shell: PageLayout,
    stream: QueueName,
) -> Result<StreamDetailPage, Problem> {
    Ok(StreamDetailPage {
        shell,
        stream: dashboard.call(ops::GetStream { stream }).await?,
        found: Ok(StreamPage::default()),
    })
}

pub(crate) async fn show(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    let shell = PageLayout::of(&dashboard, &req, NavItem::Streams);
    let mut page = load(&dashboard, shell, path(&req, "stream")?).await?;
    page.found = page.read(&dashboard).await;
    let status = page.found.as_ref().map_or_else(|problem| problem.status, |_| StatusCode::OK);
    super::send_with(&req, status, &page)
}
