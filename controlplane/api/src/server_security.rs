//! What a server reports of its own credentials and checks, for `status` (feature level 12).

use rkyv::{Archive, Deserialize, Serialize};

#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct ServerSecurity {
    /// The server signs with the first.
    pub secret_ids: Vec<String>,
    /// Why it does not use what its secret file now has.
    pub secret_rejection: Option<String>,
    pub has_tls: bool,
    pub is_tls_optional: bool,
    /// Its authorizer allows what the ACLs deny.
    pub only_audits: bool,
}
