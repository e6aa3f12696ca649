// SPDX-License-Identifier: Apache-2.0
//! `/api/users`, and the forms in which password hashes enter and leave.
//!
//! RabbitMQ cannot verify Polylog's hashes. An export therefore carries them in a field that RabbitMQ ignores.

use super::body::Body;
use super::body::missing;
use super::limits;
use super::request::{Answer, Request, done, merged, not_found, saved};
use kernel::auth::access::ADMINISTRATOR;
use model::base64;
use ops::admin::users::{Secret, User};
use ops::admin::{Admin, AdminError, ErrorKind, Query, Result, Right, Saved};
use secrets::passwords;
use serde_json::{Value, json};
use std::collections::HashSet;
use std::future::ready;
use std::sync::Arc;

/// The `hashing_algorithm` of Polylog's own credentials in `/api/users`.
const OWN_ALGORITHM: &str = "polylog";
/// The field of an exported user that holds Polylog's own credentials.
pub const OWN_CREDENTIALS: &str = "polylog_credentials";

pub async fn serve(request: &Request<'_>, path: &[&str]) -> Answer {
    let Request { admin, listing, .. } = request;
    let row = |user: &User| row(admin, user);
    match (request.verb, path) {
        ("GET", []) => listing.list(&[], |query| ready(admin.users(&query)), row).await,
        ("GET", ["without-permissions"]) => {
            let permitted: HashSet<String> =
                HashSet::from_iter(admin.permissions(None, None, &Query::all())?.map(|found| found.user).rows);
            let mut users = admin.users(&Query::all())?.map(|user| (user.name.clone(), user)).rows;
            users.retain(|(name, user)| !permitted.contains(name) && user.roles.is_empty());
            listing.list_named(&users, row).await
        }
        ("POST", ["bulk-delete"]) => delete_all(admin, request.body).await.map(done),
        ("GET", [name]) => listing.one(row(&admin.user(name)?)),
        ("PUT", [name]) => save(admin, name, request.body).await.map(saved),
        ("DELETE", [name]) => admin.delete_user(name).await.map(done),
        _ => Err(not_found()),
    }
}

pub async fn save(admin: &Admin, name: &str, body: Body<'_>) -> Result<Saved> {
    let tags = body.words("tags").ok_or_else(|| missing("tags"))?;
    if !names_administrator(&tags) && admin.user(name).is_ok_and(|user| names_administrator(&user.roles)) {
        return Err(AdminError::invalid("the user has the role administrator: change that with `polylog user role`"));
    }
    admin.save_user(name, secret(body)?, Some(tags)).await
}

fn names_administrator(tags_or_roles: &[String]) -> bool {
    tags_or_roles.iter().any(|name| name == ADMINISTRATOR)
}

/// Returns a user for an export. The `password_hash` is empty unless RabbitMQ can use the hash.
pub fn definition(user: &User, credentials: &[Arc<str>]) -> Value {
    let secret = match credentials.iter().find_map(|credential| passwords::to_rabbitmq(credential)) {
        Some((algorithm, hash)) => json!({ "password_hash": hash, "hashing_algorithm": algorithm }),
        None if credentials.is_empty() => json!({ "password_hash": "" }),
        // rabbitmqadmin 2 rejects a user without this field.
        None => json!({ "password_hash": "", OWN_CREDENTIALS: pack(credentials) }),
    };
    merged(without_secret(user), secret)
}

/// Tools compare `password_hash` to detect a new password, and send the hash back to keep the old password.
fn row(admin: &Admin, user: &User) -> Value {
    let hash = admin.credentials(&user.name).ok().map(|credentials| pack(&credentials));
    merged(without_secret(user), json!({ "password_hash": hash, "hashing_algorithm": OWN_ALGORITHM }))
}

fn without_secret(user: &User) -> Value {
    // RabbitMQ's tools know no roles, and an audit through them must still find every administrator.
    let mut tags = user.tags.clone();
    if names_administrator(&user.roles) && !names_administrator(&tags) {
        tags.push(ADMINISTRATOR.to_owned());
    }
    json!({ "name": user.name, "tags": tags, "limits": limits::value(limits::OF_USERS, &user.limits) })
}

async fn delete_all(admin: &Admin, body: Body<'_>) -> Result<()> {
    let caller = admin.require(Right::Administer)?;
    let mut names = body.words("users").ok_or_else(|| missing("users"))?;
    // The caller goes last, because a deleted user cannot delete further users.
    names.sort_by_key(|name| **name == **caller);
    for name in names {
        match admin.delete_user(&name).await {
            Err(error) if error.kind != ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

/// Returns the algorithm of a hash that one of RabbitMQ's plugins made.
pub fn foreign_algorithm(body: Body<'_>) -> Option<&str> {
    let has_hash = body.text("password_hash").is_some_and(|hash| !hash.is_empty());
    algorithm(body).filter(|name| has_hash && *name != OWN_ALGORITHM && !passwords::is_of_rabbitmq(name))
}

/// RabbitMQ exports the users that it inherited from a release before 3.6 with the word `undefined`.
fn algorithm(body: Body<'_>) -> Option<&str> {
    body.text("hashing_algorithm").filter(|name| *name != "undefined")
}

fn secret(body: Body<'_>) -> Result<Option<Secret>> {
    if let Some(password) = body.owned("password") {
        return Ok(Some(Secret::Password(password)));
    }
    let algorithm = algorithm(body);
    let credentials = match (body.text("password_hash"), body.text(OWN_CREDENTIALS)) {
        (None, None) => return Ok(None),
        (None | Some(""), Some(packed)) => unpack(packed),
        (Some(packed), _) if packed.is_empty() || algorithm == Some(OWN_ALGORITHM) => unpack(packed),
        (Some(hash), _) => passwords::from_rabbitmq(algorithm, hash).map(|credential| vec![credential]),
    };
    let unusable = || {
        AdminError::invalid(format!(
            "the hash is no supported hash of {}: give a password",
            algorithm.unwrap_or("RabbitMQ")
        ))
    };
    Ok(Some(Secret::Credentials(credentials.ok_or_else(unusable)?)))
}

fn pack(credentials: &[Arc<str>]) -> String {
    base64::write(credentials.join("\n").as_bytes())
}

fn unpack(packed: &str) -> Option<Vec<Arc<str>>> {
    Some(String::from_utf8(base64::read(packed)?).ok()?.lines().map(Arc::from).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use ops::admin::limits::Limits;

    #[test]
    fn an_export_restores_every_form_of_credentials_and_shows_only_usable_hashes() {
        let user = User {
            name: "ann".into(),
            tags: Vec::new(),
            roles: Vec::new(),
            namespace: None,
            keys: Vec::new(),
            limits: Limits::new(),
        };
        for (credentials, has_hash) in
            [(passwords::credentials(b"a"), false), (vec![passwords::quick(b"a")], true), (Vec::new(), false)]
        {
            let exported = definition(&user, &credentials);
            assert_eq!(exported["password_hash"] != "", has_hash);
            assert_ne!(exported["hashing_algorithm"], OWN_ALGORITHM);
            assert!(matches!(secret(Body(&exported)), Ok(Some(Secret::Credentials(read))) if read == credentials));
        }
        assert!(secret(Body(&json!({ "password_hash": "x" }))).is_err());
    }
}
