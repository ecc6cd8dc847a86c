//! What `flotilla volume move` says about a move.

use flotilla_model::admin_api::{VolumeMove, VolumeMoveState};
use flotilla_model::resources::Memory;

/// The sentence about what moves.
pub(super) fn beginning(begun: &VolumeMove) -> String {
    let verb = match begun.state {
        VolumeMoveState::Planned => "would move",
        _ => "moves",
    };
    let along = match begun.containers.as_slice() {
        [] => String::new(),
        containers => format!(", with {}", containers.join(", ")),
    };
    let volumes = begun.volumes.join(", ");
    format!(
        "{volumes} {verb} from {} to {}{along}",
        begun.from, begun.to
    )
}

/// How far the data is.
pub(super) fn progress(now: &VolumeMove) -> String {
    match (now.copied_bytes, now.checked_bytes) {
        (None | Some(0), _) => "its containers stop".to_owned(),
        (Some(copied), None | Some(0)) => format!("{} copied", Memory(copied)),
        (Some(_), Some(checked)) => format!("{} compared", Memory(checked)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_move_reads_as_a_sentence() {
        let mut asked = VolumeMove {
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
        assert_eq!(beginning(&asked), planned);
        asked.state = VolumeMoveState::Copying;
        asked.containers.clear();
        assert_eq!(beginning(&asked), "data, log moves from host1 to host2");
        assert_eq!(progress(&asked), "its containers stop");
        asked.copied_bytes = Some(512 << 20);
        assert_eq!(progress(&asked), "512MiB copied");
        asked.checked_bytes = Some(1 << 20);
        assert_eq!(progress(&asked), "1MiB compared");
    }
}
