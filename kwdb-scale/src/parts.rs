//! The values inside plans, journals and observations, and the words for them, for a program that shows those to people.
//!
//! These are all that `kwscale` needs of [`core`](crate::core). A service needs none of them.

pub use kwdb_scale_core::assess::{
    Assessment, Choice, Membership, NotAcceptable, OperationKind, Remedy, Retry,
};
pub use kwdb_scale_core::execute::{Act, Cancel, Ledger, Stopped, StreamGap};
pub use kwdb_scale_core::fact::Fact;
pub use kwdb_scale_core::forecast::{DiskUse, Role};
pub use kwdb_scale_core::host_facts::installation::InstallAction;
pub use kwdb_scale_core::host_facts::logout::Logout;
pub use kwdb_scale_core::host_facts::{
    CONTAINER, CertificateDirectory, Container, Installed, Limit, Machine, NodeProcess, Space, StoreFacts,
    Unit, first_names, logout,
};
pub use kwdb_scale_core::kwbase::TrySudo;
pub use kwdb_scale_core::kwbase::parse::StatusRow;
pub use kwdb_scale_core::kwbase::quote::quote;
pub use kwdb_scale_core::observation::diagnosis::{Adviser, group};
pub use kwdb_scale_core::observation::{HostMap, Observation};
pub use kwdb_scale_core::plan::{PlanError, Step};
pub use kwdb_scale_core::policy::{MIN_MEMBERS, TS_REBALANCE, WAL_LEVEL, is_default};
pub use kwdb_scale_core::ports::{HostFacts, Journal, Means, PortError, PortErrorKind, StoreContent};
pub use kwdb_scale_core::request::{Goal, Inventory, Request};
pub use kwdb_scale_core::secret::withhold_variable;
pub use kwdb_scale_core::topology::version::Version;
pub use kwdb_scale_core::topology::{ClusterId, PORT, StartMode};
pub use kwdb_scale_core::util::schema::ReadError;
pub use kwdb_scale_core::words;
pub use kwdb_scale_core::words::{about, parse_duration, size};
