//! The result of looking up a container, and the error for an ambiguous reference.

use std::sync::Arc;

use super::Container;

/// The result of looking up a container.
#[derive(Debug)]
pub enum Found {
    /// This container.
    One(Arc<Container>),
    /// No such container.
    None,
    /// Several containers have that name: unmanaged ones on different nodes.
    SameName(Vec<Arc<Container>>),
    /// Several IDs begin with the reference.
    SamePrefix,
}

/// The reason why a reference does not name one container.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Ambiguous {
    /// Containers of several nodes have that name.
    #[error("container name {name} exists on {}: use {} or an ID", .nodes.join(" and "), qualified(.nodes, .name))]
    Name {
        /// The shared name.
        name: String,
        /// The names of their nodes.
        nodes: Vec<String>,
    },
    /// Several IDs begin with the reference.
    #[error("multiple IDs found with provided prefix: {prefix}")]
    Prefix {
        /// The reference.
        prefix: String,
    },
}

fn qualified(nodes: &[String], name: &str) -> String {
    let each: Vec<_> = nodes.iter().map(|node| format!("{node}/{name}")).collect();
    each.join(", ")
}

impl Found {
    /// Returns the container, if there is one. Fails if there are several.
    pub fn sole(self, reference: &str) -> Result<Option<Arc<Container>>, Ambiguous> {
        match self {
            Self::One(container) => Ok(Some(container)),
            Self::None => Ok(None),
            Self::SamePrefix => Err(Ambiguous::Prefix {
                prefix: reference.to_owned(),
            }),
            Self::SameName(matches) => {
                let mut nodes: Vec<_> = matches
                    .iter()
                    .map(|container| container.host.name.to_string())
                    .collect();
                nodes.sort_unstable();
                Err(Ambiguous::Name {
                    name: reference.to_owned(),
                    nodes,
                })
            }
        }
    }
}
