//! The programs for nodes that `build.rs` embeds in the manager.

use bytes::Bytes;
use flotilla_planner::overlay::{Program, SwitchImage};

/// Embeds the statically linked programs whose files have this suffix.
macro_rules! programs {
    ($suffix:literal) => {
        [
            (
                Program::Switch,
                include_bytes!(concat!(env!("OUT_DIR"), "/flotilla-switch", $suffix)),
            ),
            (
                Program::Agents,
                include_bytes!(concat!(env!("OUT_DIR"), "/flotilla-agents", $suffix)),
            ),
            (
                Program::Keeper,
                include_bytes!(concat!(env!("OUT_DIR"), "/flotilla-keeper", $suffix)),
            ),
        ]
    };
}

type Programs = [(Program, &'static [u8]); 3];

/// The programs for the manager's target.
static OWN: Programs = programs!("");
/// Those for other architectures. The ones that were not built are empty.
static OTHERS: [Programs; 2] = [programs!("-x86_64"), programs!("-aarch64")];

/// Returns the switch image for the manager's own architecture.
pub fn built_in_switch_image() -> SwitchImage {
    image(&OWN[0])
}

/// Returns all embedded images. The manager's own are last, which makes them the default for an unknown architecture.
pub(crate) fn built_in_switch_images() -> impl Iterator<Item = SwitchImage> {
    let all = OTHERS.iter().flatten().chain(&OWN);
    all.filter(|(_, file)| !file.is_empty()).map(image)
}

fn image((program, file): &(Program, &'static [u8])) -> SwitchImage {
    SwitchImage::of(*program, Bytes::from_static(file)).expect("an ELF program")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn programs_are_static_and_recognisable() {
        for (program, file) in OWN {
            let interpreter = b"/ld-linux";
            let mut windows = file.windows(interpreter.len());
            assert!(
                !windows.any(|window| window == interpreter),
                "{program:?} is not static"
            );
            let image = SwitchImage::new(Bytes::from_static(file)).expect("an ELF program");
            assert_eq!(image.program(), program);
        }
    }
}
