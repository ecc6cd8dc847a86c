//! Loads switch binaries for nodes of other architectures.
//!
//! **Invariant**: a file that is not an executable of a known architecture is rejected at startup.

use std::path::PathBuf;

use flotilla_planner::overlay::SwitchImage;

use super::settings::Sources;
use super::{Config, Error, Problem};

/// Returns the absolute paths of the binaries.
pub(super) fn paths(sources: &Sources) -> Result<Vec<PathBuf>, Error> {
    let (paths, origin) = sources.many("switch-image", |from| &from.switch_image);
    let paths = paths.iter().map(|path| sources.base(&origin).path(path));
    let paths = paths.collect::<Result<_, _>>();
    paths.map_err(|error| Error::Setting {
        origin,
        problem: Problem::Path(error),
    })
}

impl Config {
    /// Reads and validates the binaries.
    pub fn read_switch_images(&self) -> Result<Vec<SwitchImage>, Error> {
        let read = |path: &PathBuf| {
            let program = std::fs::read(path).map_err(|error| error.to_string());
            let image = program.and_then(|program| {
                SwitchImage::new(program.into()).map_err(|error| error.to_string())
            });
            image.map_err(|problem| Error::SwitchImage {
                path: path.clone(),
                problem,
            })
        };
        self.switch_images.iter().map(read).collect()
    }
}
