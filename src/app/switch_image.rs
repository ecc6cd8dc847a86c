//! The switch program that `build.rs` embeds in the manager.

use flotilla_planner::overlay::SwitchImage;

/// The statically linked switch for the manager's target.
const PROGRAM: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/flotilla-switch"));

/// The switches for other architectures. Those that were not built are empty.
const OTHER_PROGRAMS: [&[u8]; 2] = [
    include_bytes!(concat!(env!("OUT_DIR"), "/flotilla-switch-x86_64")),
    include_bytes!(concat!(env!("OUT_DIR"), "/flotilla-switch-aarch64")),
];

/// Returns the switch image for the manager's own architecture.
pub fn built_in_switch_image() -> SwitchImage {
    SwitchImage::new(PROGRAM.into()).expect("the switch is an ELF program")
}

/// Returns all embedded images. The manager's own is last, which makes it the default for an unknown architecture.
pub(crate) fn built_in_switch_images() -> impl Iterator<Item = SwitchImage> {
    let built = OTHER_PROGRAMS.into_iter().filter(|it| !it.is_empty());
    built
        .map(|it| SwitchImage::new(it.into()).expect("the switch is an ELF program"))
        .chain([built_in_switch_image()])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn switch_is_small_and_static() {
        assert_eq!(&PROGRAM[..4], b"\x7fELF");
        // Most of it is the ingress, with TLS and HTTP/2.
        assert!(PROGRAM.len() < 6 << 20, "{} bytes", PROGRAM.len());
        let interpreter = b"/ld-linux";
        let mut windows = PROGRAM.windows(interpreter.len());
        assert!(
            !windows.any(|window| window == interpreter),
            "it is not static"
        );
    }
}
