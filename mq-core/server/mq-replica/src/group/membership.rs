//! Decides a replica's role from the states and epochs that it receives: rules 4 to 6 of `docs/internals/replication.md`.
//! Pure.

use mq_protocol::group::GroupState;
use mq_protocol::ids::{DirectoryToken, Epoch, Incarnation, ReplicaId};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// The replica talks to no other one: it is not registered, or knows no master of the newest epoch.
    Wait,
    Follow {
        epoch: Epoch,
        master: ReplicaId,
    },
    /// A replica that stops leading for any reason has to [`Membership::resign`], so that it leads each epoch once.
    Lead {
        epoch: Epoch,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Registration {
    pub id: ReplicaId,
    pub incarnation: Incarnation,
    /// The group's epoch at that time. An earlier process of this replica may have led it.
    epoch: Epoch,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Membership {
    token: DirectoryToken,
    registration: Option<Registration>,
    /// The highest epoch that this replica has seen.
    epoch: Epoch,
    state: Option<GroupState>,
}

impl Membership {
    /// `epoch` is the last one that the replica's directory knows.
    #[must_use]
    pub fn new(token: DirectoryToken, epoch: Epoch) -> Self {
        Self { token, registration: None, epoch, state: None }
    }

    /// Takes the controller's response to a registration that was sent after the last [`Membership::resign`].
    pub fn registered(&mut self, state: GroupState) {
        let own = state.replica_with(self.token);
        self.registration =
            own.map(|(id, replica)| Registration { id, incarnation: replica.incarnation, epoch: state.epoch });
        self.on_state(state);
    }

    /// Takes a state of the group from any name server. An old one changes nothing.
    pub fn on_state(&mut self, state: GroupState) {
        self.observe_epoch(state.epoch);
        let newest = match self.state.take() {
            Some(known) if known.age() >= state.age() => known,
            _ => state,
        };
        let own = newest.replica_with(self.token).map(|(id, replica)| (id, replica.incarnation));
        self.registration.take_if(|registration| own != Some((registration.id, registration.incarnation)));
        self.state = Some(newest);
    }

    pub fn observe_epoch(&mut self, epoch: Epoch) {
        self.epoch = self.epoch.max(epoch);
    }

    /// Ends the present role. The replica has to register again.
    pub fn resign(&mut self) {
        self.registration = None;
    }

    #[must_use]
    pub fn role(&self) -> Role {
        let (Some(own), Some(state)) = (self.registration, &self.state) else { return Role::Wait };
        let epoch = state.epoch;
        match state.master {
            Some(master) if master == own.id && epoch > own.epoch && epoch >= self.epoch => Role::Lead { epoch },
            Some(master) if master != own.id && epoch >= self.epoch => Role::Follow { epoch, master },
            _ => Role::Wait,
        }
    }

    /// Returns true if the controller names this replica the master of an epoch that is over. Only another registration
    /// ends that.
    #[must_use]
    pub fn is_stale_master(&self) -> bool {
        let is_named =
            self.registration.zip(self.state.as_ref()).is_some_and(|(own, state)| state.master == Some(own.id));
        is_named && self.role() == Role::Wait
    }

    /// `None`: the replica has to register.
    #[must_use]
    pub fn registration(&self) -> Option<Registration> {
        self.registration
    }

    #[must_use]
    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// Returns the newest state that this replica has seen.
    #[must_use]
    pub fn state(&self) -> Option<&GroupState> {
        self.state.as_ref()
    }
}
