//! Users and their permissions.

use amqp_codec::{Table, Value};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::super::access::Permissions;
use super::super::hashes::{Hashing, Password};
use super::super::pattern::PatternError;
use super::file::Reader;
use super::import_rules::{Checked, check_patterns};
use super::{ExportedPermission, Step, warn};
use crate::json::{FromJson as _, Object, printable};

impl Reader<'_> {
    pub(super) fn user(&mut self, mut item: Object) -> Result<(), String> {
        let name: String = item.need("name")?;
        let label = format!("user {name:?}");
        let algorithm: Option<String> = item.get("hashing_algorithm")?;
        let password = match (
            item.get::<String>("password")?,
            item.get::<String>("password_hash")?,
        ) {
            (Some(_), Some(_)) => Err("it has both a password and a hash".to_owned()),
            (None, Some(hash)) if !hash.is_empty() => {
                hashed(&label, &hash, algorithm.as_deref(), self.hashing)
            }
            // Nobody can log in with an empty password.
            (plain, _) => Ok(Password::Plain(plain.unwrap_or_default())),
        };
        let password = password.unwrap_or_else(|reason| {
            self.definitions.leave_out(&label, &reason);
            Password::Plain(String::new())
        });
        self.users.define(&name, password);
        let permissions: Table<'_> = item.get("permissions")?.unwrap_or_default();
        for (host, patterns) in &permissions {
            let patterns = Table::from_json(patterns.into_owned())
                .ok_or_else(|| item.wrong("permissions", "an object for each virtual host"))?;
            let path: String = printable(&format!("{label}.permissions.{host}."));
            self.permit(&name, &host.to_string(), Object::new(path, &patterns))?;
        }
        // This key and the other tags are rights in the management interface.
        item.get::<Value<'_>>("administrator")?;
        if item
            .get("tags")?
            .is_some_and(|tags| has_tag(&tags, "impersonator"))
        {
            self.definitions
                .leave_out(&label, "the tag \"impersonator\" is not supported");
        }
        self.limits(&label, &mut item)?;
        self.finish(&label, item);
        Ok(())
    }

    pub(super) fn permission(&mut self, mut item: Object) -> Result<(), String> {
        let (user, host): (String, _) = (item.need("user")?, self.host_of(&mut item)?);
        self.permit(&user, &host, item)
    }

    fn permit(&mut self, user: &str, host: &str, mut item: Object) -> Result<(), String> {
        let label = super::permissions_label(user, host);
        // To RabbitMQ, an empty pattern matches no name.
        let mut pattern = |key| {
            item.need(key).map(|text: String| {
                if text.is_empty() {
                    "^$".to_owned()
                } else {
                    text
                }
            })
        };
        let patterns = [pattern("configure")?, pattern("write")?, pattern("read")?];
        if self.definitions.skips_permissions {
            self.export_permission(&label, user, host, None, patterns.to_vec());
            return Ok(());
        }

        let [configure, write, read] = &patterns;
        let compiled = self.compile(&label, &patterns, |_| {
            (
                Permissions::new(configure, write, read),
                check_patterns(&patterns),
            )
        });
        let Some((permissions, checked)) = compiled else {
            return Ok(());
        };
        match permissions {
            Err(PatternError::TooLarge) => self.refuse_too_large(&label),
            _ if !self.users.has(user) => {
                self.definitions.leave_out(&label, "there is no such user")
            }
            _ if !self.hosts.contains(host) => self
                .definitions
                .leave_out(&label, "there is no such virtual host"),
            _ if host == "*" => self
                .definitions
                .leave_out(&label, "this name stands for all virtual hosts here"),
            Err(PatternError::Unsupported(error)) => self
                .definitions
                .leave_out(&label, &format!("a pattern is not supported: {error}")),
            Ok(permissions) => {
                self.users.permit(user, host, permissions);
                let key = (user.to_owned(), host.to_owned());
                let checked = Checked::from(checked).with_patterns(&patterns);
                self.definitions.checked_permissions.insert(key, checked);
            }
        }
        self.finish(&label, item);
        Ok(())
    }

    fn export_permission(
        &mut self,
        label: &str,
        user: &str,
        host: &str,
        exchange: Option<String>,
        patterns: Vec<String>,
    ) {
        // An export also lists what RabbitMQ refuses, so only the limits matter here.
        self.compile(label, &patterns, |_| drop(check_patterns(&patterns)));

        let permission = ExportedPermission {
            virtual_host: host.to_owned(),
            user: user.to_owned(),
            exchange,
            patterns,
        };
        self.definitions.exported_permissions.push(permission);
    }

    pub(super) fn topic_permission(&mut self, mut item: Object) -> Result<(), String> {
        let (user, exchange): (String, String) = (item.need("user")?, item.need("exchange")?);
        let host = self.host_of(&mut item)?;
        let label = format!("topic permissions of {user:?} for {exchange:?} in {host:?}");
        if self.definitions.skips_permissions {
            let patterns = [item.get("write")?, item.get("read")?];
            let patterns = patterns.into_iter().flatten().collect();
            self.export_permission(&label, &user, &host, Some(exchange), patterns);
            return Ok(());
        }

        if !(allows_all(&mut item, "write") && allows_all(&mut item, "read")) {
            self.definitions.leave_out(&label, "they are not supported");
        } else if !self.users.has(&user) {
            self.definitions.leave_out(&label, "there is no such user");
        } else if !self.hosts.contains(&host) {
            self.definitions
                .leave_out(&label, "there is no such virtual host");
        } else {
            self.add(&host, &label, Step::TopicPermission { exchange }, Ok(()));
        }
        Ok(())
    }
}

/// Whether the pattern at this key is a usual way to match every routing key.
fn allows_all(item: &mut Object, key: &str) -> bool {
    item.need::<String>(key)
        .is_ok_and(|pattern| matches!(&*pattern, ".*" | "^.*" | ".*$" | "^.*$" | "^" | "(.*)"))
}

fn hashed(
    label: &str,
    hash: &str,
    algorithm: Option<&str>,
    default: Hashing,
) -> Result<Password, String> {
    let hashing = match algorithm {
        None => default,
        Some("rabbit_password_hashing_sha256") => Hashing::Sha256,
        Some("rabbit_password_hashing_sha512") => Hashing::Sha512,
        // A user who was created before 3.6 has no algorithm.
        Some("rabbit_password_hashing_md5" | "undefined") => Hashing::Md5,
        Some(other) => return Err(format!("the hashing algorithm {other:?} is not supported")),
    };
    // The program `base64` breaks its lines, and RabbitMQ skips white space.
    let digits: String = hash.split_ascii_whitespace().collect();
    let salted: Vec<u8> = STANDARD
        .decode(digits)
        .map_err(|_| "the password hash is not base64")?;
    Ok(Password::hashed(hashing, &salted).unwrap_or_else(|| {
        let text: String = format!(
            "nobody can log in with this hash, because it is not a salt and a hash by {hashing:?}: check `hashing_algorithm`"
        );
        warn(label, &text);
        Password::Plain(String::new())
    }))
}

/// Tags are an array, or one string with commas.
fn has_tag(tags: &Value<'_>, wanted: &str) -> bool {
    match tags {
        Value::Array(tags) => tags.iter().any(|tag| tag.as_str() == Some(wanted)),
        _ => tags
            .as_str()
            .is_some_and(|tags| tags.split(',').any(|tag| tag.trim() == wanted)),
    }
}
