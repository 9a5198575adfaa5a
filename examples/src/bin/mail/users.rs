//! User accounts. Each account is a tuple `("user", name, salt, hash)`. No tuple contains a
//! password, because replicas see all tuples.

use std::collections::BTreeSet;
use std::num::NonZeroU32;
use std::str::FromStr;

use aws_lc_rs::pbkdf2::{self, PBKDF2_HMAC_SHA256};
use bts_client::{Space, template};
use bts_examples::Result;
use tokio::task::spawn_blocking;

/// The number of iterations that OWASP recommends for PBKDF2 with SHA-256.
const ITERATIONS: NonZeroU32 = NonZeroU32::new(600_000).unwrap();

#[derive(Clone)]
pub(crate) struct Account {
    name: String,
    password: String,
}

impl FromStr for Account {
    type Err = &'static str;

    fn from_str(text: &str) -> std::result::Result<Self, Self::Err> {
        let (name, password) = text.split_once(':').unwrap_or((text, ""));
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
        if !(1..=64).contains(&name.len()) || !name.chars().all(is_allowed) || password.is_empty() {
            return Err(
                "expected NAME:PASSWORD, where NAME has 1 to 64 letters, digits, '.', '_' or '-'",
            );
        }
        let (name, password) = (name.to_ascii_lowercase(), password.to_owned());
        Ok(Self { name, password })
    }
}

/// Adds a user, or changes the password.
pub(crate) async fn set(space: &Space, account: &Account) -> Result {
    let Account { name, password } = account.clone();
    let salt: [u8; 16] = rand::random();
    let hash = spawn_blocking(move || {
        let mut hash = [0; 32];
        pbkdf2::derive(
            PBKDF2_HMAC_SHA256,
            ITERATIONS,
            &salt,
            password.as_bytes(),
            &mut hash,
        );
        hash
    });
    // The new tuple is written before older tuples are taken, so that the user always exists, even
    // if two servers start together.
    let older = space
        .rd_all(template!["user", &name, ?Vec<u8>, ?Vec<u8>])
        .await?;
    space.out(("user", &name, salt, hash.await?)).await?;
    for (_, _, salt, _) in older {
        space.inp(template!["user", &name, salt, _]).await?;
    }
    Ok(())
}

pub(crate) async fn names(space: &Space) -> Result<BTreeSet<String>> {
    let users = space.rd_all(template!["user", ?String, _, _]).await?;
    Ok(users.into_iter().map(|(_, name, _, _)| name).collect())
}

pub(crate) async fn exists(space: &Space, name: &str) -> Result<bool> {
    let user = space
        .rdp(template!["user", name, ?Vec<u8>, ?Vec<u8>])
        .await?;
    Ok(user.is_some())
}

/// Returns whether the user exists and has this password.
pub(crate) async fn verify(space: &Space, name: &str, password: String) -> Result<bool> {
    let user = space
        .rdp(template!["user", name, ?Vec<u8>, ?Vec<u8>])
        .await?;
    let Some((_, _, salt, hash)) = user else {
        return Ok(false);
    };
    let verify = move || {
        pbkdf2::verify(
            PBKDF2_HMAC_SHA256,
            ITERATIONS,
            &salt,
            password.as_bytes(),
            &hash,
        )
    };
    Ok(spawn_blocking(verify).await?.is_ok())
}
