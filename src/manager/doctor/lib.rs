//! `flotilla doctor`: checks whether hosts are ready for a cluster, without a manager.
//!
//! | module | purpose |
//! | --- | --- |
//! | `survey` | Connects to the engines and runs the checks in order |
//! | `probe` | The temporary objects on one host |
//! | `overlay` | Runs a trial overlay network |
//! | `overlay_plan` | Its configuration, and the verdict on it. Pure |
//! | `ports` | The ports between hosts, with and without encryption |
//! | `hosts` | Verdicts on one host. Pure |
//! | `paths` | Which paths between hosts are probed, and the verdicts on them. Pure |
//! | `report` | Findings and their text. Pure |
//!
//! **Invariant**: whatever is created on a host is removed again, or reported with the command that removes it.

mod hosts;
mod overlay;
mod overlay_plan;
mod paths;
mod ports;
mod probe;
mod report;
mod survey;

pub use report::Report;
pub use survey::Survey;
