//! The builds of a service. Deploys replace one with another.

/// What distinguishes the builds of a service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Build {
    /// Two consumers have a second handler.
    pub(super) has_extras: bool,
    /// The `subjects` of one consumer leave out half of its messages.
    pub(super) is_narrow: bool,
}

impl Build {
    /// Handles every message.
    pub(super) const COMPLETE: Self = Self {
        has_extras: true,
        is_narrow: false,
    };

    /// Handles the fewest messages.
    pub(super) const SMALLEST: Self = Self {
        has_extras: false,
        is_narrow: true,
    };

    pub(super) fn random(random: &mut fastrand::Rng) -> Self {
        Self {
            has_extras: random.bool(),
            is_narrow: random.u8(..3) == 0,
        }
    }

    /// The build that a node's roles name.
    pub(super) fn of_roles(roles: &str) -> Self {
        Self {
            has_extras: roles.contains("extras"),
            is_narrow: roles.contains("narrow"),
        }
    }

    /// Adds this build to the roles of a node.
    pub(super) fn with_roles(self, roles: &str) -> String {
        let extras = if self.has_extras { ",extras" } else { "" };
        let narrow = if self.is_narrow { ",narrow" } else { "" };
        format!("{roles}{extras}{narrow}")
    }
}
