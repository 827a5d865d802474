//! Tests of the server's network protocols, through real sockets and with unchanged third-party clients.

mod access;
mod amqp;
mod faktory;
mod http;
mod namespaces;
mod native;
mod ports;
mod released;
