//! Checks the content parts of a prompt for fields that would reach beyond the request's tenant.
//!
//! An engine fetches a media URL from inside the cluster, and uses a client's name for a file as a cache key that all
//! tenants share. This module rejects such URLs and removes such names.

use std::sync::LazyLock;

use memchr::memmem::Finder;
use serde_json::value::RawValue;

use crate::{
    failure::{Failure, excerpt},
    json::{Object, Text},
};

/// The request fields that can contain content parts.
pub(crate) const FIELDS: [&str; 3] = ["messages", "input", "system"];
/// The members of a message or a part that contain further parts.
const NESTED: [&str; 3] = ["content", "output", "source"];
const CACHE_KEYS: [&str; 2] = ["uuid", "content_hash"];
const MAX_DEPTH: usize = 16;

/// A value needs no check unless it contains the end of a relevant word, or an escape that could hide one.
static HINTS: LazyLock<[Finder<'static>; 9]> = LazyLock::new(|| {
    [
        "url\"",
        "uuid\"",
        "hash\"",
        "image\"",
        "video\"",
        "audio\"",
        "reference\"",
        "\\u006",
        "\\u007",
    ]
    .map(Finder::new)
});

/// Returns the `HOST[:PORT]` of a value of `--media-host`, which may also have a scheme, or `*`.
pub fn parse_media_host(text: &str) -> Result<String, &'static str> {
    let host = text.trim().to_ascii_lowercase();
    let host = host.strip_prefix("https://").or(host.strip_prefix("http://")).unwrap_or(&host);
    let host = host.trim_end_matches('/');
    let is_valid = host == "*" || !(host.is_empty() || host.contains(['*', '/', ',', ' ', '@']));
    is_valid
        .then(|| host.to_owned())
        .ok_or("expected one host without a path, such as images.example.com, or `*` for all hosts")
}

/// Checks the JSON text of one of [`FIELDS`]. Returns the text to send instead, if it must change.
pub(crate) fn check(
    field: &'static str,
    json: &str,
    hosts: &[String],
) -> Result<Option<String>, Failure> {
    if HINTS.iter().all(|hint| hint.find(json.as_bytes()).is_none()) {
        return Ok(None);
    }
    visit(json, hosts, 0).map_err(|message| Failure::invalid(field, message))
}

fn visit(json: &str, hosts: &[String], depth: usize) -> Result<Option<String>, String> {
    if depth > MAX_DEPTH {
        return Err(format!("content is nested more than {MAX_DEPTH} levels deep"));
    }
    if json.starts_with('[') {
        let items: Vec<&RawValue> =
            serde_json::from_str(json).map_err(|error| error.to_string())?;
        let changed = items.iter().map(|item| visit(item.get(), hosts, depth + 1));
        let changed = changed.collect::<Result<Vec<_>, _>>()?;
        let texts =
            items.iter().zip(&changed).map(|(old, new)| new.as_deref().unwrap_or(old.get()));
        let is_changed = changed.iter().any(Option::is_some);
        return Ok(is_changed.then(|| format!("[{}]", texts.collect::<Vec<_>>().join(","))));
    }
    if !json.starts_with('{') {
        return Ok(None);
    }
    let part = Object::parse(json).map_err(|error| format!("invalid content: {error}"))?;
    if let Some(key) = part.duplicate() {
        return Err(format!("a content part has the key {:?} twice", excerpt(key)));
    }
    if part.decode::<Text>("type").is_some_and(|kind| kind.0 == "item_reference") {
        return Err("item_reference is not supported, because responses are not stored; \
                    set `store: false` so that the client sends the whole conversation"
            .into());
    }
    let mut new = part.clone();
    let mut is_changed = new.remove(&CACHE_KEYS);
    for (key, value) in part.members() {
        let is_media = ["url", "image", "video", "audio"].iter().any(|end| key.ends_with(end));
        if is_media {
            check_urls(key, value, hosts)?;
            // llama.cpp also fetches a URL in place of Base64 data, which has no colon.
            if let Ok(media) = Object::parse(value)
                && media.decode::<Text>("data").is_some_and(|data| data.0.contains(':'))
            {
                check_urls(key, media.get("data").unwrap_or_default(), hosts)?;
            }
        }
        if (is_media || NESTED.contains(&key))
            && let Some(value) = visit(value, hosts, depth + 1)?
        {
            new.set(key, value);
            is_changed = true;
        }
    }
    Ok(is_changed.then(|| new.text()))
}

/// Checks a string, or the strings of a list. [`visit`] checks objects.
fn check_urls(key: &str, json: &str, hosts: &[String]) -> Result<(), String> {
    let items = serde_json::from_str::<Vec<&RawValue>>(json);
    let items = items.map_or(vec![json], |items| items.into_iter().map(RawValue::get).collect());
    let is_fine = |item: &str| {
        !item.starts_with('"')
            || item.starts_with("\"data:")
            || serde_json::from_str::<Text>(item).is_ok_and(|url| is_allowed(&url.0, hosts))
    };
    match items.into_iter().all(is_fine) {
        true => Ok(()),
        false => Err(format!(
            "{} cannot be fetched from this host; send the file as a data: URL",
            excerpt(key)
        )),
    }
}

fn is_allowed(url: &str, hosts: &[String]) -> bool {
    let Some(rest) = url.strip_prefix("https://").or(url.strip_prefix("http://")) else {
        return false;
    };
    // The whole authority must match, so that no parser can find another host in it.
    let authority = rest.split('/').next().unwrap_or_default();
    hosts.iter().any(|host| host == "*" || host.eq_ignore_ascii_case(authority))
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, test_runner::RngSeed};
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn a_configured_host_matches_or_is_rejected() {
        for text in ["img.example:8443", "https://Img.example:8443/", " * "] {
            assert!(is_allowed(
                "https://img.example:8443/a.png",
                &[parse_media_host(text).unwrap()]
            ));
        }
        for text in ["", "*.example", "a.example,b.example", "https://a.example/images"] {
            assert!(parse_media_host(text).is_err(), "{text}");
        }
    }

    fn checked(json: &str) -> Result<Option<String>, Failure> {
        check("messages", json, &["cdn.example".into()])
    }

    #[test]
    fn only_data_and_listed_hosts_are_fetched() {
        for (url, is_allowed) in [
            ("data:image/png;base64,AA", true),
            ("https://CDN.example/a.png", true),
            ("https://cdn.example@node1/a.png", false),
            ("http://cdn.example.test/a.png", false),
            ("http://cdn.example:22/", false),
            ("file:///a.png", false),
            ("/models/a.png", false),
        ] {
            for part in [
                json!({"image_url": {"url": url}}),
                json!({"type": "input_image", "image_url": url}),
                json!({"type": "tool_result", "content": [{"source": {"url": url}}]}),
                json!({"video": [url]}),
                json!({"input_video": {"url": url}}),
            ] {
                assert_eq!(
                    checked(&json!([{"content": [part]}]).to_string()).is_ok(),
                    is_allowed,
                    "{part}"
                );
            }
        }
        for (data, is_allowed) in [("AA/+", true), ("data:,AA", true), ("http://node1/", false)] {
            let part = json!({"input_audio": {"data": data}});
            assert_eq!(checked(&json!([{"content": [part]}]).to_string()).is_ok(), is_allowed);
        }
        assert!(checked(r#"[{"content":[{"image_ur\u006c":"http://node1/"}]}]"#).is_err());
        assert!(checked(r#"[{"content":[{"image_url":{"url":"data:","url":"/a"}}]}]"#).is_err());
    }

    #[test]
    fn the_arguments_of_tools_are_left_alone() {
        let part = json!({"type": "tool_use", "input": {"url": "http://node1/", "uuid": "1"}});
        assert_eq!(checked(&json!([{"content": [part]}]).to_string()).unwrap(), None);
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]

        #[test]
        fn only_cache_keys_are_removed(parts in prop::collection::vec((".{0,8}", any::<bool>()), 0..5)) {
            let messages = |with_keys: bool| {
                let parts = parts.iter().map(|(text, has_key)| match with_keys && *has_key {
                    true => json!({"text": text, "uuid": text, "image_url": {"content_hash": text}}),
                    false => json!({"text": text, "image_url": {}}),
                });
                json!([{"role": "user", "content": Value::from_iter(parts)}])
            };
            let sent = messages(true).to_string();
            let sent = checked(&sent).unwrap().unwrap_or(sent);
            prop_assert_eq!(serde_json::from_str::<Value>(&sent).unwrap(), messages(false));
        }
    }
}
