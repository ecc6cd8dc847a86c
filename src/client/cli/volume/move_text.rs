//! Text output of `flotilla volume move`.

use flotilla_model::admin_api::{VolumeMove, VolumeMoveState};
use flotilla_model::resources::Memory;

/// Describes the volumes, containers and nodes of a move.
pub(super) fn summary(started: &VolumeMove) -> String {
    let verb = match started.state {
        VolumeMoveState::Planned => "would move",
        _ => "moves",
    };
    let along = match started.containers.as_slice() {
        [] => String::new(),
        containers => format!(", with {}", containers.join(", ")),
    };
    let volumes = started.volumes.join(", ");
    format!(
        "{volumes} {verb} from {} to {}{along}",
        started.from, started.to
    )
}

/// Describes the progress of the copy.
pub(super) fn progress(status: &VolumeMove) -> String {
    match (status.copied_bytes, status.checked_bytes) {
        (None | Some(0), _) => "stopping containers and copying".to_owned(),
        (Some(copied), None | Some(0)) => format!("{} copied", Memory(copied)),
        (Some(_), Some(checked)) => format!("{} compared", Memory(checked)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_a_move() {
        let mut status = VolumeMove {
            id: None,
            volumes: vec!["data".to_owned(), "log".to_owned()],
            from: "host1".to_owned(),
            to: "host2".to_owned(),
            containers: vec!["db".to_owned()],
            state: VolumeMoveState::Planned,
            copied_bytes: None,
            checked_bytes: None,
            message: String::new(),
            waiting: Vec::new(),
            by: String::new(),
            since: None,
        };
        let planned = "data, log would move from host1 to host2, with db";
        assert_eq!(summary(&status), planned);
        status.state = VolumeMoveState::Copying;
        status.containers.clear();
        assert_eq!(summary(&status), "data, log moves from host1 to host2");
        assert_eq!(progress(&status), "stopping containers and copying");
        status.copied_bytes = Some(512 << 20);
        assert_eq!(progress(&status), "512MiB copied");
        status.checked_bytes = Some(1 << 20);
        assert_eq!(progress(&status), "1MiB compared");
    }
}
