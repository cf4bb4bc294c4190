//! The actions of SQS, and the scopes that they require.

use super::error::{ErrorCode, SqsError};
use highwater_control::Scope;

macro_rules! actions {
    ($([$($scope:ident)+] $($action:ident)+;)+) => {
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub(super) enum Action { $($($action,)+)+ }

        impl Action {
            pub fn named(name: &str) -> Result<Self, SqsError> {
                match name {
                    $($(stringify!($action) => Ok(Self::$action),)+)+
                    _ => Err(SqsError::new(ErrorCode::InvalidAction, format!("{name:.80} is not an SQS action"))),
                }
            }

            /// Any one of them suffices.
            pub fn scopes(self) -> &'static [Scope] {
                match self { $($(Self::$action)|+ => &[$(Scope::$scope),+],)+ }
            }
        }
    };
}

actions! {
    [Send] SendMessage SendMessageBatch;
    [Receive] ReceiveMessage DeleteMessage DeleteMessageBatch ChangeMessageVisibility ChangeMessageVisibilityBatch;
    [Send Receive Manage] GetQueueUrl ListQueues GetQueueAttributes ListQueueTags ListDeadLetterSourceQueues;
    [Manage] CreateQueue DeleteQueue SetQueueAttributes PurgeQueue TagQueue UntagQueue AddPermission RemovePermission
        StartMessageMoveTask CancelMessageMoveTask ListMessageMoveTasks;
}

impl Action {
    pub fn is_send(self) -> bool {
        matches!(self, Self::SendMessage | Self::SendMessageBatch)
    }
}
