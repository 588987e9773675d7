//! A shop of four services. Each has its own process and database, and they share only their [`events`].

#![allow(missing_docs, reason = "an example, not a library")]

pub mod events;
pub mod ordering;
pub mod payment;
pub mod provider;
pub mod stock;
pub mod web;

pub mod database;
pub mod http;
pub mod service;
