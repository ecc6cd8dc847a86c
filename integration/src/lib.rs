//! Real engines on one machine, and the clients that talk to them.
//!
//! * [`lab`]: Docker hosts made of namespaces, each with its own unmodified engine, and their faults
//! * [`harness`]: runs cases in parallel on a pool of labs
//! * [`selection`]: which cases the gate and each shard of the full run take
//! * [`client`]: the stock docker CLI, with deadlines, with or without a terminal
//! * [`flotilla`]: builds, starts and stops the `flotilla` binary
//! * [`cluster`]: a cluster of engines behind one manager, and short ways to run the CLI against it
//! * [`managers`]: several managers over the engines of a lab, each beside one of them, and their faults
//! * [`connect`]: runs `flotilla connect`
//! * [`outage`]: a cluster with healthy work, and faults that must not restart it
//! * [`mod@contents`]: an engine's actual state, for comparison with the committed state
//! * [`small_disk`]: a disk that a test can fill
//! * [`counter`]: a proxy that records the requests to an engine
//! * [`corruption`]: a proxy that corrupts an engine's responses
//! * [`fake_engine`]: fake engines in this process, for more than a machine can run
//! * [`mod@bench`]: tables with bounds, and managers over such fleets
//! * [`mod@images`]: creates images for a test
//! * [`registry`]: a real registry next to a lab
//! * [`releases`]: the programs of earlier releases
//! * [`agents`]: the ingress and tunnel containers on the nodes
//! * [`protection`]: protected volumes, and databases that write to them
//! * [`ledger`]: checks the rows of a database against what it has acknowledged
//! * [`s3`]: a real S3 server, and restic
//! * [`web`]: clients of published ports
//! * [`pebble`]: an ACME test CA
//! * [`companion`]: any other server next to a lab
//! * [`http`]: simple requests without a client library
//! * [`wire`]: HTTP as bytes, for requests that no client library would send
//! * [`wait`]: waiting for conditions, never for time
//! * [`install`]: provides the engines, the CLI and the image
//!
//! **Invariant**: nothing outlives the process that started it. Every process of a lab waits on a pipe held by its
//! owner, and lives in namespaces that end with it.

#![expect(
    clippy::disallowed_methods,
    reason = "the lab runs real processes in real time; the product's clock is not involved"
)]

pub mod agents;
pub mod bench;
pub mod client;
pub mod clock;
pub mod cluster;
pub mod companion;
pub mod compose;
pub mod connect;
pub mod contents;
pub mod corruption;
pub mod counter;
pub mod deploys;
pub mod fake_engine;
pub mod flotilla;
pub mod harness;
pub mod http;
pub mod images;
pub mod install;
pub mod kernel;
pub mod lab;
pub mod ledger;
pub mod managers;
pub mod outage;
pub mod pebble;
mod process;
pub mod protection;
pub mod registry;
pub mod releases;
pub mod s3;
pub mod selection;
pub mod small_disk;
pub mod wait;
pub mod web;
pub mod webhook;
pub mod wire;
