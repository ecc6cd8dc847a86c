//! The switch program that `build.rs` embeds in the manager.

use flotilla_planner::overlay::SwitchImage;

/// The statically linked switch for the manager's target.
const PROGRAM: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/flotilla-switch"));

/// Returns the switch image for the manager's own architecture.
pub fn built_in_switch_image() -> SwitchImage {
    SwitchImage::new(PROGRAM.into()).expect("the switch is an ELF program")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn switch_is_small_and_static() {
        assert_eq!(&PROGRAM[..4], b"\x7fELF");
        assert!(PROGRAM.len() < 2 << 20, "{} bytes", PROGRAM.len());
        let interpreter = b"/ld-linux";
        let mut windows = PROGRAM.windows(interpreter.len());
        assert!(
            !windows.any(|window| window == interpreter),
            "it is not static"
        );
    }
}
