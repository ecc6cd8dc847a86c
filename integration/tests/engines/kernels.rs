//! The node programs on the stock kernels of servers.

use integration::harness::{Suite, case};
use integration::install::Debian;
use integration::kernel;
use integration::lab::Spec;

pub(crate) fn suite() -> Suite {
    let kernels = [
        (Debian::Bullseye, "5.10."),
        (Debian::Bookworm, "6.1."),
        (Debian::Trixie, "6.12."),
    ];
    let cases = kernels.map(|(release, version)| {
        let name = format!(
            "node_programs_work_on_linux_{}",
            version.trim_end_matches('.').replace('.', "_")
        );
        case(&name, move |_| kernel::check(release, version))
    });
    Suite::new("kernels", Spec::hosts(0), cases.into())
}
