//! Creates routes from handlers. actix-web generates a service for each type of handler, so the handlers are
//! boxed, and all with the same signature share that code.

use std::rc::Rc;

use actix_web::{FromRequest, Handler, Responder, Route, web};
use futures_util::future::LocalBoxFuture;

type BoxedHandler<Args, Output> = Rc<dyn Fn(Args) -> LocalBoxFuture<'static, Output>>;

/// Creates the route for a handler, like [`web::to`].
pub(crate) fn to<Args: FromRequest + 'static, Output: Responder + 'static>(
    handler: impl Handler<Args, Output = Output>,
) -> Route {
    to_boxed(Rc::new(move |args| Box::pin(handler.call(args))))
}

fn to_boxed<Args: FromRequest + 'static, Output: Responder + 'static>(
    handler: BoxedHandler<Args, Output>,
) -> Route {
    web::to(move |args: Args| handler(args))
}
