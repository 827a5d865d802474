//! Starts actors with a custom mailbox capacity.

use actix::{Actor, Addr, Context};

/// Starts an actor whose mailbox holds `messages_max` messages from the beginning. If the actor set the
/// capacity in `started` instead, the mailbox would hold only 16 messages until then, and a burst of requests
/// would be refused with `Busy`.
pub(crate) fn start_actor<A: Actor<Context = Context<A>>>(actor: A, messages_max: usize) -> Addr<A> {
    A::create(|ctx| {
        ctx.set_mailbox_capacity(messages_max);
        actor
    })
}
