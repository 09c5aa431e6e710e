//! Describes openraft's errors for operators. Their own texts contain Rust's debug output.

use std::error::Error;

use openraft::BasicNode;
use openraft::error::{ChangeMembershipError, ClientWriteError, InitializeError, RaftError};

use crate::raft_store::NodeId;

type WriteError = RaftError<NodeId, ClientWriteError<NodeId, BasicNode>>;
type BootstrapError = RaftError<NodeId, InitializeError<NodeId, BasicNode>>;

/// Returns why the voters could not be set or changed. Any other error keeps its text.
pub(crate) fn describe(error: &(dyn Error + Send + Sync + 'static)) -> String {
    let write = error.downcast_ref::<WriteError>().and_then(|error| error.api_error());
    let bootstrap = error.downcast_ref::<BootstrapError>().and_then(|error| error.api_error());
    let reason = match (write, bootstrap) {
        (Some(ClientWriteError::ForwardToLeader(_)), _) => "this name server is no longer the leader",
        (Some(ClientWriteError::ChangeMembershipError(ChangeMembershipError::InProgress(_))), _) => {
            "an earlier change of the voters is not committed yet"
        }
        (_, Some(InitializeError::NotAllowed(_))) => "the controller has been formed already",
        (_, Some(InitializeError::NotInMembers(_))) => "this name server is not among the first voters",
        _ => return error.to_string(),
    };
    reason.to_owned()
}

#[cfg(test)]
mod tests {
    use openraft::error::ForwardToLeader;

    use super::*;

    #[test]
    fn lost_leadership_is_a_sentence() {
        let error: WriteError = RaftError::APIError(ClientWriteError::ForwardToLeader(ForwardToLeader::empty()));
        assert_eq!(describe(&error), "this name server is no longer the leader");
    }
}
