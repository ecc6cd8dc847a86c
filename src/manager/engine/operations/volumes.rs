//! Volume requests.

use bollard::query_parameters::RemoveVolumeOptions;
use futures_util::FutureExt as _;

use super::{Name, Pending, ignore_missing};
use crate::Host;

impl Host {
    /// Removes a volume. A missing volume counts as removed.
    pub fn remove_volume(&self, volume: Name<'_>) -> Pending<'_, ()> {
        let removal = self.modify(volume, |docker, name| async move {
            docker
                .remove_volume(&name, None::<RemoveVolumeOptions>)
                .await
        });
        Box::pin(removal.map(ignore_missing))
    }
}
