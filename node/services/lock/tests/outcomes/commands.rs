//! What each replicated command means for the model. A new command does not compile until it is listed here.

use chancery_raft_store::Command;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Meaning {
    /// Gives a credential or a right. It needs a step in `steps.rs`, or an exchange in `product.rs`.
    Grants,
    /// Takes one away. Whatever stops working with it must stay refused.
    Withdraws,
    /// Ends a withdrawal. `World::run` says who may do that.
    Lifts,
    /// Changes nothing that an actor holds or can get.
    Neutral,
    /// A gap: it can change outcomes, but the model never sends it.
    NotModelled,
}

pub(crate) fn meaning(command: &Command) -> Meaning {
    use Command as C;
    match command {
        C::CreateEntries(_)
        | C::CreateJoinToken(_)
        | C::AttestAgent(_)
        | C::RenewAgent(_)
        | C::ReturnAgent(_)
        | C::RecordDownstreamCa(_)
        | C::AppendBundle(_)
        | C::EnrolDepartment(_)
        | C::Bind(_)
        | C::CreateSignIn(_)
        | C::CreateInvitation(_)
        | C::CreateNodeToken(_)
        | C::RegisterLastingKey(_)
        | C::RedeemInvitation(_) => Meaning::Grants,
        C::SetLocks(_)
        | C::BanAgent(_)
        | C::ImportBan(_)
        | C::DeleteAgent(_)
        | C::DeleteEntries(_)
        | C::SuspendDepartment(_)
        | C::DeleteDepartment(_)
        | C::TaintAuthority(_)
        | C::RevokeAuthority(_) => Meaning::Withdraws,
        C::LiftLocks(_) | C::ResumeDepartment(_) | C::AllowReturns(_) | C::ChangeLocks(_) => {
            Meaning::Lifts
        }
        // Swarms.
        C::CreateSwarm(_)
        | C::UpdateSwarm(_)
        | C::DeleteSwarm(_)
        | C::RevokeInSwarm(_)
        | C::WithdrawRevocation(_)
        | C::ClaimQuota(_)
        | C::UseProof(_) => Meaning::NotModelled,
        // Other trust domains, and the state of a downstream cluster.
        C::CreateFederatedBundles(_)
        | C::UpdateFederatedBundles(_)
        | C::SetFederatedBundles(_)
        | C::DeleteFederatedBundles(_)
        | C::CreateRelationships(_)
        | C::UpdateRelationships(_)
        | C::DeleteRelationships(_)
        | C::SetDepartmentBundle(_)
        | C::SyncUpstream(_)
        | C::SetParentServers(_)
        | C::WaiveDownstream(_)
        | C::BeginRotation(_)
        | C::EndRotation(_)
        | C::NoteTrustingHosts(_)
        | C::NoteRemovedServer(_)
        | C::NoteDownstreamKey(_)
        | C::ReplaceAuthority(_)
        | C::SyncEstate(_)
        | C::NoteChild(_)
        | C::NoteDownstreamMember(_)
        | C::RetireChild(_) => Meaning::NotModelled,
        // The cluster's own servers, and dates that go back.
        C::AdmitMember(_)
        | C::ChangeMembers(_)
        | C::RemoveMember(_)
        | C::RemoveStolenMember(_)
        | C::ReportStolenServer(_)
        | C::SetParentToken(_)
        | C::Vouch(_)
        | C::SetClock(_)
        | C::UndoClockJump(_) => Meaning::NotModelled,
        // Other ways to change entries, agents and roles.
        C::UpdateEntries(_)
        | C::ApplySet(_)
        | C::UpdateDepartment(_)
        | C::AttestNewAgent(_)
        | C::ActivateAgents(_)
        | C::SetHostGroup(_)
        | C::SetReturnWindow(_)
        | C::Unbind(_)
        | C::EndSignIns(_)
        | C::RevokeInvitation(_) => Meaning::NotModelled,
        // Pruning.
        C::PruneEntries(_)
        | C::PruneAgents(_)
        | C::PruneJoinTokens(_)
        | C::PruneBundle(_)
        | C::PruneAuthorities(_)
        | C::PruneHolders(_)
        | C::PruneFormerEntries(_)
        | C::PruneChildren(_) => Meaning::NotModelled,
        C::Found(_)
        | C::AnnounceMember(_)
        | C::SetAgentVersion(_)
        | C::SetPresence(_)
        | C::ConfirmHsmBackup(_)
        | C::BeginKey(_)
        | C::AbandonKey(_)
        | C::RecordAuthority(_)
        | C::ProveAuthority(_)
        | C::ActivateAuthority(_)
        | C::RecordServerSvid(_)
        | C::RaiseFeatureLevel(_)
        | C::AdoptKeys(_)
        | C::ClaimLogin(_)
        | C::SettleLogin(_)
        | C::SetIssuanceMode(_)
        | C::SetAuthorityScope(_)
        | C::RetireAuthorities(_)
        | C::NoteHolders(_)
        | C::ReportRenewals(_)
        | C::RecordCheckpoints(_)
        | C::CreateDepartment(_)
        | C::NoteChildHealth(_)
        | C::SetSigningRequest(_)
        | C::CertifyAuthority(_)
        | C::InheritAuthority(_)
        | C::RecordTime(_)
        | C::MarkCompromised(_) => Meaning::Neutral,
    }
}
