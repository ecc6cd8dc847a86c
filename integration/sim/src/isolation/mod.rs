//! The rules that keep owners apart. An owner is a team, or all admins together.

pub(super) mod ports;
