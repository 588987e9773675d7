//! What distinguishes the builds of the saga `meal`.

/// The shop's handlers and state of a meal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SagaBuild {
    pub(super) reply_consumers: ReplyConsumers,
    /// The handler of `Dead` is an added handler.
    pub(super) has_dead_handler: bool,
    /// The state has a new variant, which the other builds cannot read.
    pub(super) has_terrace: bool,
}

/// The consumers that have the handler of the replies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReplyConsumers {
    /// Before the move. This build lacks the consumer `serving`.
    Meals,
    /// After the move.
    Serving,
    /// Each consumer keeps its subscription after a move. So only this build empties both queues without an operator.
    Both,
}

impl SagaBuild {
    /// Handles every message, and reads every state.
    pub(crate) const COMPLETE: Self = Self {
        reply_consumers: ReplyConsumers::Both,
        has_dead_handler: true,
        has_terrace: true,
    };

    /// The build before all changes.
    pub(crate) const SMALLEST: Self = Self {
        reply_consumers: ReplyConsumers::Meals,
        has_dead_handler: false,
        has_terrace: false,
    };

    /// Differs from the complete build in every way, and has moved the handler of the replies.
    pub(crate) const MOVED: Self = Self {
        reply_consumers: ReplyConsumers::Serving,
        ..Self::SMALLEST
    };

    pub(crate) fn random(random: &mut fastrand::Rng) -> Self {
        Self {
            reply_consumers: match random.u8(..3) {
                0 => ReplyConsumers::Meals,
                1 => ReplyConsumers::Serving,
                _ => ReplyConsumers::Both,
            },
            has_dead_handler: random.u8(..3) > 0,
            has_terrace: random.bool(),
        }
    }

    /// The build that a node's roles name.
    pub(crate) fn of_roles(roles: &str) -> Self {
        Self {
            reply_consumers: if roles.contains("in-meals") {
                ReplyConsumers::Meals
            } else if roles.contains("in-serving") {
                ReplyConsumers::Serving
            } else {
                ReplyConsumers::Both
            },
            has_dead_handler: roles.contains("dead-steps"),
            has_terrace: roles.contains("terrace"),
        }
    }

    /// Adds this build to the roles of a node.
    pub(crate) fn with_roles(self, roles: &str) -> String {
        let replies = match self.reply_consumers {
            ReplyConsumers::Meals => ",in-meals",
            ReplyConsumers::Serving => ",in-serving",
            ReplyConsumers::Both => "",
        };
        let dead = if self.has_dead_handler {
            ",dead-steps"
        } else {
            ""
        };
        let terrace = if self.has_terrace { ",terrace" } else { "" };
        format!("{roles}{replies}{dead}{terrace}")
    }
}
