//! The permission that each gRPC method requires. A method that is not listed is refused. HTTP routes list their
//! permission next to their path, in `api/http/routes.rs`.

use super::{RequiredPermission, UserRole};
use ef_tls::MemberRole;

pub(super) const CALLS: &[(RequiredPermission, &[&str])] = &[
    // These methods need no prior login, because they check the token, certificate or key themselves.
    (RequiredPermission::Nothing, &["/edgeflow.access.v1.Access/Enrol", "/edgeflow.access.v1.Access/WhoAmI"]),
    (RequiredPermission::Nothing, &["/edgeflow.peers.v1.Peers/Join", "/edgeflow.peers.v1.Peers/FetchAuthority"]),
    (
        RequiredPermission::Member(MemberRole::Coordinator),
        &[
            "/edgeflow.peers.v1.Peers/Deliver",
            "/edgeflow.peers.v1.Peers/Greet",
            "/edgeflow.peers.v1.Peers/FetchAudit",
            "/edgeflow.peers.v1.Peers/FetchObservations",
        ],
    ),
    (RequiredPermission::Member(MemberRole::Worker), &["/edgeflow.agent.v1.Agents/Session"]),
    (
        RequiredPermission::Member(MemberRole::Site),
        &["/edgeflow.control.v1.Sites/Link", "/edgeflow.control.v1.Sites/Plan"],
    ),
    (
        RequiredPermission::Member(MemberRole::Site),
        &["/edgeflow.control.v1.SiteModels/Follow", "/edgeflow.control.v1.SiteModels/Fetch"],
    ),
    (
        RequiredPermission::Member(MemberRole::Site),
        &[
            "/edgeflow.control.v1.SiteManagement/Follow",
            "/edgeflow.control.v1.SiteManagement/Report",
            "/edgeflow.control.v1.SiteManagement/FetchRelease",
        ],
    ),
    // This gRPC method carries rows from edge sites and local workers towards the cloud, so only machines may call it.
    (RequiredPermission::Machine, &["/edgeflow.bridge.v1.Bridge/Link"]),
    (
        RequiredPermission::Level(UserRole::Viewer),
        &[
            "/edgeflow.access.v1.Access/DescribeAuthority",
            "/edgeflow.control.v1.Control/ListJobs",
            "/edgeflow.control.v1.Control/DescribeJob",
            "/edgeflow.control.v1.Control/WatchEvents",
            "/edgeflow.control.v1.Control/Logs",
            "/edgeflow.control.v1.Control/ListCheckpoints",
            "/edgeflow.control.v1.Control/DescribeCheckpoint",
            "/edgeflow.control.v1.Control/GetSavepoint",
            "/edgeflow.control.v1.Control/ListSavepoints",
            "/edgeflow.control.v1.Control/DescribeSavepoint",
            "/edgeflow.control.v1.Control/ListWorkers",
            "/edgeflow.control.v1.Control/DescribeWorker",
            "/edgeflow.control.v1.Control/Cluster",
            "/edgeflow.control.v1.Control/ListSites",
            "/edgeflow.control.v1.Coordinators/ListCoordinators",
            "/edgeflow.control.v1.Insight/Why",
            "/edgeflow.control.v1.SiteAdmin/ListReleases",
            "/edgeflow.control.v1.SiteAdmin/GetUpgrade",
            "/edgeflow.control.v1.SiteAdmin/SiteLogs",
            "/edgeflow.control.v1.Models/ListModels",
            "/edgeflow.control.v1.Models/DescribeModel",
            "/edgeflow.control.v1.Models/GetVersion",
            "/edgeflow.control.v1.Models/History",
        ],
    ),
    (
        RequiredPermission::Level(UserRole::Operator),
        &[
            // `Explain` needs more than the viewer role although it changes nothing: planning arbitrary SQL costs time
            // and memory.
            "/edgeflow.control.v1.Control/Explain",
            "/edgeflow.control.v1.Control/Submit",
            "/edgeflow.control.v1.Control/StopJob",
            "/edgeflow.control.v1.Control/CancelJob",
            "/edgeflow.control.v1.Control/RescaleJob",
            "/edgeflow.control.v1.Control/TriggerCheckpoint",
            "/edgeflow.control.v1.Control/CreateSavepoint",
            "/edgeflow.control.v1.Control/DisposeSavepoint",
            "/edgeflow.control.v1.Models/Pull",
            "/edgeflow.control.v1.JobSpecs/Apply",
            // A viewer may see metrics, but no data.
            "/edgeflow.results.v1.Results/GetResults",
        ],
    ),
    (
        RequiredPermission::EveryJob,
        &["/edgeflow.control.v1.Control/CordonWorker", "/edgeflow.control.v1.Control/DrainWorker"],
    ),
    // Changing an ML model needs access to all jobs, because any job may use the model.
    (
        RequiredPermission::EveryJob,
        &["/edgeflow.control.v1.Models/Register", "/edgeflow.control.v1.Models/ChangeModel"],
    ),
    (
        RequiredPermission::Level(UserRole::Admin),
        &[
            "/edgeflow.access.v1.Access/CreateToken",
            "/edgeflow.access.v1.Access/ListTokens",
            "/edgeflow.access.v1.Access/RevokeToken",
            "/edgeflow.access.v1.Access/ConfirmCredentials",
            "/edgeflow.access.v1.Access/ListMembers",
            "/edgeflow.access.v1.Access/RevokeMember",
            // Deleting a worker or site needs this permission because it also revokes its certificate.
            "/edgeflow.control.v1.Control/DeleteWorker",
            "/edgeflow.control.v1.Control/DeleteSite",
            "/edgeflow.control.v1.Coordinators/DeleteCoordinator",
            "/edgeflow.access.v1.Access/ReplaceRoot",
            "/edgeflow.access.v1.Access/Audit",
            "/edgeflow.control.v1.SiteAdmin/AddRelease",
            "/edgeflow.control.v1.SiteAdmin/DeleteRelease",
            "/edgeflow.control.v1.SiteAdmin/UpgradeSites",
            "/edgeflow.control.v1.SiteAdmin/CancelUpgrade",
            "/edgeflow.control.v1.SiteAdmin/ConfigureSite",
        ],
    ),
];

/// Returns the permission that a method requires. None if the method is not in the table and must be refused.
pub fn needs(method: &str) -> Option<RequiredPermission> {
    CALLS.iter().find(|(_, calls)| calls.contains(&method)).map(|(needs, _)| *needs)
}
