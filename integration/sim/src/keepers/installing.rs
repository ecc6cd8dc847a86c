//! Makes a standby copy the content of the volume, one step at a time.

use flotilla_keeper_decisions::directories::Found;
use flotilla_keeper_decisions::install::{Facts, Step, next_step};
use flotilla_protocol::keeper::Content;

use super::disk::StandbyCopy;
use super::history::Data;
use super::node::Node;
use super::{Keepers, STEP, VOLUME};
use crate::faults::Effect;

/// Takes a step. Returns true once the copy is installed.
pub(super) fn step(
    content: &Content,
    node: &mut Node,
    others: &mut Keepers,
) -> Result<bool, String> {
    let &Content::Copy(pairing) = content else {
        return Err("restores are not simulated".to_owned());
    };
    let copy = node.disk.copy.clone();
    let Some(copy) = copy.filter(|it| it.generation.pairing == pairing) else {
        let is_installed = node.disk.installed == Some(pairing);
        return is_installed
            .then_some(true)
            .ok_or_else(|| "the copy is gone".to_owned());
    };
    if others.are_installations_stalled || node.host.is_hung() || copy.generation.is_unapplied {
        return Ok(false);
    }
    node.host.engine.add_volume(VOLUME);
    let inner = pairing.to_string();
    let found = node.found().ok_or("the volume is missing")?;
    let is_empty = node.data().is_none_or(Data::is_empty);
    let facts = Facts {
        is_in_place: found.inner == inner,
        is_prepared: node.installed.as_ref().is_none_or(|it| it.inner != inner),
        is_empty,
        is_in_use: !is_empty && !node.writers().is_empty(),
    };
    let step = next_step(content, facts).map_err(|it| format!("{it:?}"))?;
    if step != Step::Done {
        node.identify(|record, found| record.expect(found, inner.clone()))?;
    }
    if node.is_unmounted() {
        return Err("the mount point is busy".to_owned());
    }
    node.disk.write(|_| ())?;
    node.note(&format!("installs {}: {step:?}", copy.data));
    match step {
        Step::Done => (node.disk.installed, node.disk.copy) = (Some(pairing), None),
        Step::SetAside => node.set_data(Data::default()),
        Step::Exchange => others.violate("a promotion deletes data".to_owned()),
        Step::Rename => {
            node.set_data(check(&copy, node, others));
            node.installed = Some(Found { inner, ..found });
        }
    }
    Ok(step == Step::Done)
}

/// Checks a copy that becomes the volume, and returns its content.
fn check(copy: &StandbyCopy, node: &Node, others: &mut Keepers) -> Data {
    let name = &node.host.name;
    if !copy.was_sealed {
        node.host.count(Effect::MovedToStandby);
        if copy.was_flushed_damaged || !others.history.is_current(copy.data) {
            others.violate(format!("a move to {name} has lost data"));
        }
        return copy.data;
    }
    node.host.count(Effect::PromotedCopy);
    let (data, lost) = others.history.promote(copy.data);
    let loss = STEP * u32::try_from(lost).unwrap_or(u32::MAX);
    if copy.generation.health.damage.is_some() {
        others.violate(format!(
            "{name} has installed a copy that is known to be damaged"
        ));
    }
    if others.max_loss.is_some_and(|it| loss > it) {
        others.violate(format!(
            "the failover to {name} has lost the writes of {loss:?}"
        ));
    }
    data
}
