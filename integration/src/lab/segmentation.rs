//! MTU-sized frames, as on a physical link. Virtual links otherwise pass batches of up to 64 KiB in one piece.

use anyhow::Result;

use super::Lab;

/// Hosts segment what they send until this is dropped, or until they reboot.
#[derive(Debug)]
#[must_use = "segmentation ends when this is dropped"]
pub struct Segmentation<'lab>(&'lab Lab);

impl Lab {
    /// Turns segmentation offload off on the links of all hosts.
    pub fn segment(&self) -> Result<Segmentation<'_>> {
        let segmentation = Segmentation(self);
        limit_batches(self, 1)?;
        Ok(segmentation)
    }
}

impl Drop for Segmentation<'_> {
    fn drop(&mut self) {
        if let Err(error) = limit_batches(self.0, u16::MAX) {
            eprintln!("lab: {error:#}");
        }
    }
}

fn limit_batches(lab: &Lab, segments: u16) -> Result<()> {
    let script = format!("ip link set eth0 gso_max_segs {segments}");
    lab.each(|host| host.shell(&script).map(drop))
}
