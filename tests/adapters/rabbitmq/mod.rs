//! The adapter for RabbitMQ, on a real server.

mod access;
mod conformance;
mod hostile;
mod interop;
mod outages;
mod publishing;
mod queues;
mod support;
