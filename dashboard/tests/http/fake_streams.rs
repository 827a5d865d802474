//! Answers the fake node's requests about streams, with one stream whose texts are hostile.

use windlass_core::id::JobId;
use windlass_core::job::{JobSpec, Payload};
use windlass_core::requests::{
    PublishedMany, Request, Response, StreamConsumer, StreamPage, StreamView, ops,
};
use windlass_core::store::memory::MemoryStore;
use windlass_core::store::{Batch, Store};
use windlass_core::stream::{Appends, Logs, PageSize, Selection, read_page};
use windlass_core::time::Timestamp;

use super::super::made::HOSTILE;

const NOW: Timestamp = Timestamp(1_780_000_000_000);

/// Answers a request, or returns `None` if it is not about streams.
pub(super) fn respond(request: &Request) -> Option<Response> {
    Some(match request {
        Request::PublishMany(many) => {
            Response::PublishedMany(PublishedMany { routed: many.jobs.len() as u32, unrouted: 0 })
        }
        Request::ListStreams => Response::Streams(vec![view()]),
        Request::GetStream(_) | Request::PutStream(_) => Response::Stream(Box::new(view())),
        Request::ReadStream(_) => Response::StreamPage(page()),
        Request::SetStreamConsumer(_) => Response::StreamConsumer(Box::new(consumer())),
        Request::DeleteStream(_) | Request::DeleteStreamConsumer(_) | Request::SubscribeToStream(_) => {
            Response::Done(ops::Done { count: 1 })
        }
        _ => return None,
    })
}

fn consumer() -> StreamConsumer {
    let mut consumer = StreamConsumer::default();
    (consumer.name, consumer.lag) = (HOSTILE.to_owned(), 1);
    consumer
}

fn view() -> StreamView {
    let mut view = StreamView::default();
    (view.name, view.topics) = (super::queue("orders"), vec![HOSTILE.to_owned()]);
    (view.end, view.oldest_at, view.consumers, view.consumer_count) = (1, Some(NOW), vec![consumer()], 1);
    view
}

fn page() -> StreamPage {
    let mut message = JobSpec::new(HOSTILE, Payload::json(serde_json::json!(HOSTILE).to_string()));
    message.meta_mut().headers.push((HOSTILE.to_owned(), HOSTILE.to_owned()));
    let (store, mut logs, mut appends, mut writes) =
        (MemoryStore::new(), Logs::default(), Appends::default(), Vec::new());
    logs.open(1);
    appends.add(message, &[1], None);
    drop(logs.append(appends, (NOW, || JobId([1; 16])), &mut writes));
    store.commit(vec![Batch { writes, ..Batch::default() }]);
    let read = read_page(&store, 1, 0..1, (&Selection::default(), PageSize { messages: 1, bytes: 1 }));
    let messages = read.expect("the store works").entries.into_iter().map(Into::into).collect();
    StreamPage { messages, next: 1, end: 1, missed: 0, incarnation: 1 }
}
