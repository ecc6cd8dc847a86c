//! Reads stored error messages. Those of version 0.4.0 may quote the options of drivers.

use api_compat::protocol::hidden::without_values;
use serde::{Deserialize, Deserializer};

pub(crate) fn read<'de, D: Deserializer<'de>>(from: D) -> Result<String, D::Error> {
    String::deserialize(from).map(|message| without_values(&message).into_owned())
}

pub(crate) fn read_optional<'de, D: Deserializer<'de>>(
    from: D,
) -> Result<Option<String>, D::Error> {
    let message = Option::<String>::deserialize(from)?;
    Ok(message.map(|message| without_values(&message).into_owned()))
}
