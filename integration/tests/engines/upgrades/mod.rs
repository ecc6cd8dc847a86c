//! Upgrades from the programs of earlier releases, on real engines.

mod one_manager;
mod rolling;
mod scene;
mod stopped;

use integration::harness::{Suite, case};
use integration::lab::Spec;
use integration::releases;

const MANAGERS: usize = 3;
const ALL: [usize; MANAGERS] = [0, 1, 2];
const SLEEP: &str = "--stop-signal KILL busybox sleep 3600";

pub(crate) fn suite() -> Suite {
    let cases = vec![
        case(
            "containers_of_0_1_0_stay_managed",
            one_manager::from_format_1,
        ),
        case("managers_of_0_2_0_are_stopped_and_replaced", |lab| {
            stopped::upgrade(lab, releases::V0_2_0)
        }),
        case("managers_of_0_3_0_are_stopped_and_replaced", |lab| {
            stopped::upgrade(lab, releases::V0_3_0)
        }),
        case(
            "a_mix_with_managers_of_0_3_0_is_refused",
            stopped::mixed_cluster,
        ),
        case(
            "copies_and_backups_of_0_3_0_are_verified",
            one_manager::protected_volume,
        ),
        case(
            "managers_of_the_last_release_are_replaced_one_by_one",
            rolling::under_load,
        ),
    ];
    Suite::new("upgrades", Spec::hosts(MANAGERS), cases)
}
