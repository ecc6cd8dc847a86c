//! `flotilla doctor`: checks whether hosts are ready for a cluster, without a manager.
//!
//! | module | purpose |
//! | --- | --- |
//! | `survey` | Connects to the engines and runs the checks in order |
//! | `probe` | The temporary image and containers on one host |
//! | `hosts` | Verdicts on one host. Pure |
//! | `paths` | Which paths between hosts are probed, and the verdicts on them. Pure |
//! | `report` | Findings and their text. Pure |
//!
//! **Invariant**: whatever is created on a host is removed again, or reported with the command that removes it.

mod hosts;
mod paths;
mod probe;
mod report;
mod survey;

pub use report::Report;
pub use survey::Survey;
