//! The HTTP API of a real server: HTTP workers, idempotency keys, filters, bulk operations.

mod bulk;
mod clients;
mod curl_worker;
mod events;
mod keys;
mod last_word;
mod statuses;
mod support;
mod work;
