//! The builds of a service. Deploys replace one with another.

use super::sagas::SagaBuild;

/// What distinguishes the builds of a service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Build {
    /// Two consumers have a second handler.
    pub(super) has_extras: bool,
    /// The `subjects` of one consumer leave out half of its messages.
    pub(super) is_narrow: bool,
    pub(super) job_limits: JobLimits,
    /// Only the nodes of the shop differ in this.
    pub(super) sagas: SagaBuild,
}

/// Whether the consumers of the jobs have their options for limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum JobLimits {
    Set,
    Unset,
}

impl Build {
    /// Handles every message.
    pub(super) const COMPLETE: Self = Self {
        has_extras: true,
        is_narrow: false,
        job_limits: JobLimits::Set,
        sagas: SagaBuild::COMPLETE,
    };

    /// Handles the fewest messages, and does not limit the jobs.
    pub(super) const SMALLEST: Self = Self {
        has_extras: false,
        is_narrow: true,
        job_limits: JobLimits::Unset,
        sagas: SagaBuild::SMALLEST,
    };

    pub(super) fn random(random: &mut fastrand::Rng) -> Self {
        Self {
            has_extras: random.bool(),
            is_narrow: random.u8(..3) == 0,
            job_limits: JobLimits::Set,
            sagas: SagaBuild::random(random),
        }
    }

    /// The build that a node's roles name.
    pub(super) fn of_roles(roles: &str) -> Self {
        Self {
            has_extras: roles.contains("extras"),
            is_narrow: roles.contains("narrow"),
            job_limits: if roles.contains("unlimited") {
                JobLimits::Unset
            } else {
                JobLimits::Set
            },
            sagas: SagaBuild::of_roles(roles),
        }
    }

    /// Adds this build to the roles of a node.
    pub(super) fn with_roles(self, roles: &str) -> String {
        let extras = if self.has_extras { ",extras" } else { "" };
        let narrow = if self.is_narrow { ",narrow" } else { "" };
        let limits = match self.job_limits {
            JobLimits::Set => "",
            JobLimits::Unset => ",unlimited",
        };
        self.sagas
            .with_roles(&format!("{roles}{extras}{narrow}{limits}"))
    }
}
