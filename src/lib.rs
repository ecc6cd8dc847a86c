//! Flotilla: a cluster of Docker hosts that answers as one Docker Engine.
//!
//! Core modules take values and return values: they do not await, read a clock or draw random numbers. Shell modules talk to
//! the world. Core imports no shell.
//!
//! | core | what it is |
//! | --- | --- |
//! | [`model`] | Nodes, placements, ports, resources, ids: the values that all others use |
//! | [`state`] | What the cluster has promised. A command goes in, a change or a refusal comes out |
//! | [`inventory`] | What was observed on the engines, as plain values with indexes |
//! | [`view`] | State, inventory, settings and time together, for one decision; what a name means in them |
//! | [`scheduler`] | Which node a container goes to, or why none will do |
//! | [`reconcile`] | What follows for each object now: commands to commit, jobs for engines |
//! | [`history`] | What has happened lately and why, in words |
//! | [`overlay`] | What a node needs for a network that crosses hosts |
//! | [`api`] | Our own API, `/flotilla/v1`, as types |
//! | [`dashboard`] | The dashboard's screens, as functions from values to HTML |
//! | [`seal`] | Encrypts what must not lie on a disk in the clear |
//!
//! | shell | what it does |
//! | --- | --- |
//! | [`proxy`] | Answers Docker's API, a folder for each kind of object |
//! | [`control`] | The leader's work: commits commands and has engines act |
//! | [`engine`] | Talks to engines: requests, events, lists, probes |
//! | [`balance`] | The entry point: published ports at the manager |
//! | [`managers`] | How the managers of a cluster find, trust and reach each other, and how a new one joins |
//! | [`metrics`] | Figures for Prometheus |
//! | [`data`] | Opens the data directory with the log |
//! | [`backup`], [`recovery`] | Writes a cluster into a file; begins anew from one, or from the one manager that is left |
//! | [`config`], [`cli`] | Settings and commands of the program |
//! | [`app`] | Wires the parts together, and stops them in order |
//! | [`clock`], [`tasks`] | The only readers of time and randomness; the only place that spawns tasks |
//! | `descriptors` | Keeps connections from using up the open files |
//! | [`sim`] | For tests: a manager with simulated engines, clients, clock and disk, in one thread |
//!
//! Beside this crate: `api-compat` (Docker's API as types and bytes; knows no cluster), `raft-store` (a log for any
//! deterministic machine; knows no Docker) and `src/switch` (the program that joins a network's hosts). `docs/architecture.md` says how a request flows, how decisions are made, and
//! where to look.

pub mod api;
pub mod app;
pub mod backup;
pub mod balance;
pub mod certificates;
pub mod cli;
pub mod clock;
pub mod config;
pub mod control;
pub mod dashboard;
pub mod data;
mod descriptors;
pub mod engine;
pub mod history;
pub mod inventory;
pub mod managers;
pub mod metrics;
pub mod model;
pub mod overlay;
pub mod proxy;
pub mod reconcile;
pub mod recovery;
pub mod scheduler;
pub mod seal;
pub mod sim;
pub mod state;
mod systemd;
pub mod tasks;
pub mod view;
