//! Upgrades of clusters that are older than the last release: all managers stop, and the containers keep running.

use anyhow::{Result, bail, ensure};
use integration::lab::Lab;
use integration::releases;

use super::scene::{Before, Scene};
use super::{ALL, MANAGERS};

pub(super) fn upgrade(lab: &Lab, release: &'static str) -> Result<()> {
    let mut scene = Scene::start(lab, release)?;
    let before = scene.before()?;
    stop_and_replace(&mut scene, &before)
}

/// An operator tries a rolling upgrade. The new manager exits with advice, the others carry on, and the old program still
/// opens its data directory. Then the operator follows the advice.
pub(super) fn mixed_cluster(lab: &Lab) -> Result<()> {
    let mut scene = Scene::start(lab, releases::V0_3_0)?;
    let before = scene.before()?;
    for (role, distance) in [("follower", 1), ("leader", 0)] {
        let index = (scene.managers.leader()? + distance) % MANAGERS;
        let others = Vec::from_iter(ALL.into_iter().filter(|it| *it != index));
        let manager = scene.managers.manager_mut(index);
        manager.stop()?;
        manager.use_program(None);
        let Err(error) = manager.start_again() else {
            bail!("the upgraded {role} serves in a mixed cluster");
        };
        let has_exited = manager.pid().is_none();
        ensure!(
            has_exited && format!("{error:#}").contains("stop all managers"),
            error
        );
        scene.managers.leader_among(&others)?;
        scene.exercise_through(&others, &format!("without-{role}"))?;

        let manager = scene.managers.manager_mut(index);
        manager.use_program(Some(releases::program(releases::V0_3_0)?));
        manager.start_again()?;
        scene.managers.until_settled()?;
        scene.exercise(&format!("with-{role}"))?;
        scene.assert_untouched(&before)?;
    }
    stop_and_replace(&mut scene, &before)
}

fn stop_and_replace(scene: &mut Scene<'_>, before: &Before) -> Result<()> {
    scene.managers.stop_all()?;
    scene.assert_untouched(before)?;
    for index in ALL {
        scene.managers.manager_mut(index).use_program(None);
    }
    scene.managers.start_all()?;
    scene.managers.until_settled()?;
    scene.assert_upgraded(before)
}
