//! The adapter for RabbitMQ, on a real server.

mod access;
mod cluster;
mod conformance;
mod existing;
mod hostile;
mod interop;
mod late_handlers;
mod outages;
mod publishing;
mod queues;
mod support;
