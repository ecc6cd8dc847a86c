//! Names the kernel module that a failed request needs.
//!
//! The kernel loads modules on demand. If one is not installed, or blocked, a request fails with an error such as "No such
//! file or directory", which tells the operator nothing.

use std::io;

use rustix::io::Errno;

/// A feature of the kernel that may be missing.
#[derive(Debug, Clone, Copy)]
pub struct Feature {
    /// The modules that provide it, as arguments of `modprobe -a`.
    modules: &'static str,
    /// The errors of a kernel without it.
    errors: &'static [Errno],
}

/// VXLAN devices.
pub const VXLAN: Feature = Feature {
    modules: "vxlan",
    errors: &[Errno::OPNOTSUPP],
};
/// The `clsact` queueing discipline.
pub const CLSACT: Feature = Feature {
    modules: "sch_ingress",
    errors: &[Errno::NOENT],
};
/// The `u32` classifier, and the action that redirects frames.
pub const FILTERS: Feature = Feature {
    modules: "cls_u32 act_mirred",
    errors: &[Errno::NOENT, Errno::OPNOTSUPP],
};
/// The chains and expressions that balance a virtual IP.
pub const NFTABLES: Feature = Feature {
    modules: "nf_tables nft_chain_nat nft_nat nft_ct nft_hash",
    errors: &[Errno::PROTONOSUPPORT, Errno::OPNOTSUPP, Errno::NOENT],
};
/// Deleting conntrack entries.
pub const CONNTRACK: Feature = Feature {
    modules: "nf_conntrack_netlink",
    errors: &[Errno::INVAL, Errno::OPNOTSUPP],
};

impl Feature {
    /// Adds the modules to an error that their absence would cause. Other errors are returned unchanged.
    #[must_use]
    pub fn explain(self, error: io::Error) -> io::Error {
        if !Errno::from_io_error(&error).is_some_and(|errno| self.errors.contains(&errno)) {
            return error;
        }
        let message = format!(
            "{error}; the kernel lacks a module: run `modprobe -a {}` on the host",
            self.modules
        );
        io::Error::new(io::ErrorKind::Unsupported, message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_errors_of_a_missing_module_name_it() {
        let missing = VXLAN.explain(Errno::OPNOTSUPP.into()).to_string();
        assert!(missing.contains("`modprobe -a vxlan`"), "{missing}");
        let in_use = VXLAN.explain(Errno::EXIST.into());
        assert_eq!(Errno::from_io_error(&in_use), Some(Errno::EXIST));
    }
}
