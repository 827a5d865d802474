//! Opens a second connection beside one that has become silent. Behind a load balancer it may reach another
//! node. The first one stays open meanwhile, so that a slow response still counts.

use std::sync::Arc;

use futures_util::future::BoxFuture;

use crate::transport::{FramedStream, ServerRoute, connect};

#[derive(Default)]
pub(super) struct Spare(Option<BoxFuture<'static, Option<Box<FramedStream>>>>);

impl Spare {
    /// Begins to connect, unless that is in progress.
    pub(super) fn open(&mut self, route: &Arc<ServerRoute>) {
        let route = Arc::clone(route);
        self.0.get_or_insert_with(|| Box::pin(async move { connect(&route).await.ok().map(Box::new) }));
    }

    pub(super) fn cancel(&mut self) {
        self.0 = None;
    }

    /// Waits for the connection. Never returns if none is being opened, or that fails. It is cancel safe.
    pub(super) async fn opened(&mut self) -> Box<FramedStream> {
        if let Some(opening) = &mut self.0 {
            let link = opening.await;
            self.cancel();
            if let Some(link) = link {
                return link;
            }
        }
        std::future::pending().await
    }
}
