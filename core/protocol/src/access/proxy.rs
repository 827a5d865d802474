//! Defines the token of a proxy that signs people in, and names each one with a role.
//!
//! Like a [web token](super::web), it is marked by a suffix of its name. It is stored as a viewer, so that an
//! older server, which ignores the proxy's headers, gives nobody a higher role.

use super::{Caller, Grant, Role, TokenRole};

/// The roles of people from the lowest to the highest, each with the suffix of a token that allows it.
pub(super) const ROLES: [(Role, &str); 3] = [
    (Role::Viewer, " (proxy for viewers)"),
    (Role::Operator, " (proxy for operators)"),
    (Role::Admin, " (proxy for admins)"),
];
const USER_BYTES_MAX: usize = 256;

impl Caller {
    /// Returns the person that a proxy has named. An empty `role` means `viewer`. Any other caller is
    /// returned unchanged.
    ///
    /// # Errors
    /// Returns a message if the user is missing or invalid, or the token does not allow the role.
    pub fn acting_for(self, user: &str, role: &str) -> Result<Caller, String> {
        let TokenRole::Proxy(highest) = self.token_role() else { return Ok(self) };
        if user.is_empty() || user.len() > USER_BYTES_MAX || user.contains(char::is_control) {
            return Err(format!(
                "the proxy must send one header Windlass-User, with a name of up to {USER_BYTES_MAX} bytes"
            ));
        }
        let named = if role.is_empty() { Some(Role::Viewer) } else { Role::named(role) };
        let role = named.filter(|role| *role == Role::Support || (Role::Viewer..=highest).contains(role)).ok_or_else(|| {
            format!("the header Windlass-Role must be support, viewer, operator or admin, and this token allows at most {highest}")
        })?;
        let name = format!("{user} via {}", super::plain_name(&self.name));
        Ok(Caller { name, grant: Grant { role, ..self.grant }, ..self })
    }
}
