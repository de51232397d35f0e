//! The Auth service: logins, users and roles.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use quorate_control::access::{Authenticator, Permission, log_refusal};
use quorate_control::date::now_ms;
use quorate_core::registry::Level;
use quorate_etcd_admin::users::{Change, Error, Mode, Role, User, Users};
use quorate_runtime_tokio::host::secret;
use quorate_runtime_tokio::node::cluster::Read;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tonic::Status;

use crate::access::Access;
use crate::backend::Backend;
use crate::kv::blocking;
use crate::proto::{
    AuthStatusResponse, AuthenticateRequest, AuthenticateResponse, ChangePasswordRequest, Empty,
    GrantPermissionRequest, GrantRoleRequest, HeaderResponse, KeyPermission, NameRequest,
    RevokePermissionRequest, RevokeRoleRequest, RoleRequest, RoleResponse, RolesResponse,
    UserAddRequest, UsersResponse,
};
use crate::{errors, records};

/// bcrypt would ignore the rest of a longer password.
const MAX_PASSWORD_BYTES: usize = 72;

/// Anyone can ask for a password to be hashed, so that may take at most one processor.
static HASHING: Semaphore = Semaphore::const_new(1);
/// Maximum wait for that processor. After a restart, all clients log in at once.
const HASHING_TIMEOUT: Duration = Duration::from_secs(30);

/// The values of [`KeyPermission::mode`].
const MODES: [Mode; 3] = [Mode::Read, Mode::Write, Mode::ReadWrite];

type Done = Result<HeaderResponse, Status>;

fn refused(error: Error) -> Status {
    let invalid = |text: &str| Status::invalid_argument(format!("etcdserver: {text}"));
    let text = match error {
        Error::LocksOut | Error::EmptyRange => return invalid("invalid auth management"),
        Error::EmptyUser => return invalid("user name is empty"),
        Error::EmptyRole => return invalid("role name is empty"),
        Error::NoRootUser => "root user does not exist",
        Error::NoRootRole => "root user does not have root role",
        Error::UserExists => "user name already exists",
        Error::UserNotFound => "user name not found",
        Error::RoleExists => "role name already exists",
        Error::RoleNotFound => "role name not found",
        Error::RoleNotGranted => "role is not granted to the user",
        Error::PermissionNotGranted => "permission is not granted to the role",
        _ => return Status::invalid_argument("quorate: the name is too long"),
    };
    Status::failed_precondition(format!("etcdserver: {text}"))
}

pub(crate) fn permissions(role: &Role) -> Vec<KeyPermission> {
    let all = role.iter().map(|((key, range_end), mode)| KeyPermission {
        mode: MODES.iter().position(|it| it == mode).unwrap_or_default() as i32,
        key: key.clone().into(),
        range_end: range_end.clone().into(),
    });
    all.collect()
}

pub(crate) fn mode(permission: &KeyPermission) -> Option<Mode> {
    MODES.get(permission.mode as usize).copied()
}

/// Returns a user's name for the audit log. `etcdctl user add` takes `NAME:PASSWORD`, so people
/// also pass that to commands that take it for a name.
fn logged(name: &str) -> String {
    name.split_once(':').map_or_else(|| name.to_owned(), |(name, _)| format!("{name}:…"))
}

/// Describes the keys of a permission for the audit log.
fn keys(key: &[u8], range_end: &[u8]) -> String {
    let key = key.escape_ascii();
    match range_end {
        [] => key.to_string(),
        [0] => format!("all keys from {key}"),
        end => format!("[{key}, {})", end.escape_ascii()),
    }
}

async fn hashing<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Status> {
    let Ok(Ok(permit)) = timeout(HASHING_TIMEOUT, HASHING.acquire()).await else {
        return Err(errors::too_many_requests());
    };
    // The permit outlasts a call that is cancelled.
    blocking(move || (work(), drop(permit)).0).await
}

/// Returns a user with a password, or with the hash that its client has made of one.
async fn with_password(backend: &Backend, password: String, hashed: &str) -> Result<User, Status> {
    let cost = backend.options.bcrypt_cost;
    let hash = if password.is_empty() && !hashed.is_empty() {
        let decoded = BASE64_STANDARD.decode(hashed).ok().and_then(|it| String::from_utf8(it).ok());
        let valid = decoded.filter(|hash| hash.parse::<bcrypt::HashParts>().is_ok());
        valid
            .ok_or_else(|| Status::invalid_argument("quorate: that is no bcrypt hash in base64"))?
    } else if password.len() > MAX_PASSWORD_BYTES {
        return Err(Status::invalid_argument("quorate: a password can have at most 72 bytes"));
    } else {
        let hashed = hashing(move || bcrypt::hash(password, cost)).await?;
        hashed.map_err(|error| Status::internal(format!("quorate: {error}")))?
    };
    Ok(User::new(Some(hash), secret()))
}

async fn latest(backend: &Backend) -> Result<Arc<Users>, Status> {
    backend.users.get(&*backend.read(Read::Linearizable).await?)
}

async fn change(
    backend: &Backend,
    access: &Access,
    action: &'static str,
    subject: String,
    change: Change,
) -> Done {
    let apply = |users: &mut Users| users.apply(change.clone()).map_err(refused);
    access.administer(backend, action, subject, records::update(&backend.cluster, apply)).await?;
    backend.changed().await
}

pub(crate) async fn authenticate(
    backend: &Arc<Backend>,
    access: &Access,
    AuthenticateRequest { name, password }: AuthenticateRequest,
) -> Result<AuthenticateResponse, Status> {
    let header = Some(backend.local_header());
    let is_token = Authenticator::recognizes(&password);
    if is_token && backend.needs_tokens {
        access.log_in_with_token(backend, &name, &password).await?;
        return Ok(AuthenticateResponse { header, token: password });
    }
    // Without a quorum, a user can still log in to read this member's copy.
    let users = backend.users.get(&*backend.read(backend.best_read()).await?)?;
    if !users.is_enabled && !backend.needs_tokens {
        return Err(Status::failed_precondition("etcdserver: authentication is not enabled"));
    }
    if is_token {
        access.log_in_with_token(backend, &name, &password).await?;
        return Ok(AuthenticateResponse { header, token: password });
    }
    let user = users.users.get(&name).filter(|_| users.is_enabled);
    let is_correct = match user.and_then(|user| user.password_hash.clone()) {
        Some(hash) => {
            let verified = hashing(move || matches!(bcrypt::verify(password, &hash), Ok(true)));
            let overloaded = |_: &_| log_refusal("a login", access.peer, &"too many are waiting");
            verified.await.inspect_err(overloaded)?
        }
        None => false,
    };
    let Some(user) = user.filter(|_| is_correct) else {
        log_refusal("a login", access.peer, &"the user or the password is wrong");
        return Err(errors::login_failed());
    };
    let token = user.token(&name, now_ms().saturating_add(backend.options.login_ms()));
    Ok(AuthenticateResponse { header, token })
}

pub(crate) async fn status(
    backend: &Arc<Backend>,
    _: &Access,
    _: Empty,
) -> Result<AuthStatusResponse, Status> {
    let users = backend.users.get(&*backend.read(backend.best_read()).await?)?;
    Ok(AuthStatusResponse {
        header: Some(backend.local_header()),
        enabled: backend.needs_tokens || users.is_enabled,
        auth_revision: users.revision + 1,
    })
}

pub(crate) async fn enable(backend: &Arc<Backend>, access: &Access, _: Empty) -> Done {
    if backend.read(Read::Linearizable).await?.registry().level() < Level::V4 {
        return Err(Status::failed_precondition(
            "quorate: authentication needs feature level 4, which the cluster reaches once every \
             member is upgraded and running",
        ));
    }
    change(backend, access, "enable etcd authentication", String::new(), Change::Enable).await
}

pub(crate) async fn disable(backend: &Arc<Backend>, access: &Access, _: Empty) -> Done {
    change(backend, access, "disable etcd authentication", String::new(), Change::Disable).await
}

pub(crate) async fn add_user(backend: &Arc<Backend>, access: &Access, it: UserAddRequest) -> Done {
    let user = match it.options.is_some_and(|options| options.no_password) {
        true => User::new(None, secret()),
        false => with_password(backend, it.password, &it.hashed_password).await?,
    };
    change(backend, access, "add etcd user", logged(&it.name), Change::AddUser(it.name, user)).await
}

pub(crate) async fn change_password(
    backend: &Arc<Backend>,
    access: &Access,
    ChangePasswordRequest { name, password, hashed_password }: ChangePasswordRequest,
) -> Done {
    // An unset variable in a script must not let everyone log in as this user.
    if password.is_empty() && hashed_password.is_empty() {
        return Err(Status::invalid_argument("quorate: the new password is empty"));
    }
    let user = with_password(backend, password, &hashed_password).await?;
    let replace = Change::ChangePassword(name.clone(), user);
    change(backend, access, "change etcd password", logged(&name), replace).await
}

pub(crate) async fn delete_user(backend: &Arc<Backend>, access: &Access, it: NameRequest) -> Done {
    change(backend, access, "delete etcd user", logged(&it.name), Change::DeleteUser(it.name)).await
}

pub(crate) async fn grant_role(
    backend: &Arc<Backend>,
    access: &Access,
    GrantRoleRequest { user, role }: GrantRoleRequest,
) -> Done {
    let subject = format!("{role} to {}", logged(&user));
    change(backend, access, "grant etcd role", subject, Change::GrantRole(user, role)).await
}

pub(crate) async fn revoke_role(
    backend: &Arc<Backend>,
    access: &Access,
    RevokeRoleRequest { name, role }: RevokeRoleRequest,
) -> Done {
    let subject = format!("{role} from {}", logged(&name));
    change(backend, access, "revoke etcd role", subject, Change::RevokeRole(name, role)).await
}

pub(crate) async fn add_role(backend: &Arc<Backend>, access: &Access, it: NameRequest) -> Done {
    change(backend, access, "add etcd role", it.name.clone(), Change::AddRole(it.name)).await
}

pub(crate) async fn delete_role(backend: &Arc<Backend>, access: &Access, it: RoleRequest) -> Done {
    change(backend, access, "delete etcd role", it.role.clone(), Change::DeleteRole(it.role)).await
}

pub(crate) async fn grant_permission(
    backend: &Arc<Backend>,
    access: &Access,
    GrantPermissionRequest { name, perm }: GrantPermissionRequest,
) -> Done {
    let Some((mode, perm)) = perm.and_then(|perm| Some((mode(&perm)?, perm))) else {
        return Err(Status::invalid_argument("etcdserver: permission not given"));
    };
    let subject = format!("{mode:?} of {} to {name}", keys(&perm.key, &perm.range_end));
    let grant = Change::GrantPermission(name, (perm.key.into(), perm.range_end.into()), mode);
    change(backend, access, "grant etcd permission", subject, grant).await
}

pub(crate) async fn revoke_permission(
    backend: &Arc<Backend>,
    access: &Access,
    RevokePermissionRequest { role, key, range_end }: RevokePermissionRequest,
) -> Done {
    let subject = format!("{} from {role}", keys(&key, &range_end));
    let revoke = Change::RevokePermission(role, (key.into(), range_end.into()));
    change(backend, access, "revoke etcd permission", subject, revoke).await
}

/// A user may read its own entry.
pub(crate) async fn get_user(
    backend: &Arc<Backend>,
    access: &Access,
    NameRequest { name }: NameRequest,
) -> Result<RolesResponse, Status> {
    let is_own = access.caller.rights().is_some_and(|rights| rights.name == name);
    access.check(if is_own { Permission::Known } else { Permission::Owner }, &[])?;
    let users = latest(backend).await?;
    let user = users.users.get(&name).ok_or_else(|| refused(Error::UserNotFound))?;
    let roles = user.roles.iter().cloned().collect();
    Ok(RolesResponse { header: Some(backend.local_header()), roles })
}

/// A user may read its own roles.
pub(crate) async fn get_role(
    backend: &Arc<Backend>,
    access: &Access,
    RoleRequest { role }: RoleRequest,
) -> Result<RoleResponse, Status> {
    let users = latest(backend).await?;
    let caller = access.caller.rights().and_then(|rights| users.users.get(&rights.name));
    let is_own = caller.is_some_and(|user| user.roles.contains(&role));
    access.check(if is_own { Permission::Known } else { Permission::Owner }, &[])?;
    let found = users.roles.get(&role).ok_or_else(|| refused(Error::RoleNotFound))?;
    let perm = permissions(found);
    Ok(RoleResponse { header: Some(backend.local_header()), perm })
}

pub(crate) async fn list_users(
    backend: &Arc<Backend>,
    _: &Access,
    _: Empty,
) -> Result<UsersResponse, Status> {
    let users = latest(backend).await?.users.keys().cloned().collect();
    Ok(UsersResponse { header: Some(backend.local_header()), users })
}

pub(crate) async fn list_roles(
    backend: &Arc<Backend>,
    _: &Access,
    _: Empty,
) -> Result<RolesResponse, Status> {
    let roles = latest(backend).await?.roles.keys().cloned().collect();
    Ok(RolesResponse { header: Some(backend.local_header()), roles })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn audit_subjects_have_the_range_and_no_password() {
        assert_eq!([logged("shop"), logged("shop:secret")], ["shop", "shop:…"]);
        let ends: [&[u8]; 3] = [b"", b"/b", b"\0"];
        assert_eq!(ends.map(|end| keys(b"/a", end)), ["/a", "[/a, /b)", "all keys from /a"]);
    }
}
