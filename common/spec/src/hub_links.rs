//! Recognizes cache sources that were copied from a browser's address bar. Such a link returns a web page, not a model.

const HUB_HOSTS: [&str; 3] = ["huggingface.co", "www.huggingface.co", "hf.co"];

/// Explains why `from` is not the repository or file that the user meant, and how to write it.
pub(super) fn mistake(from: &str) -> Option<String> {
    if from.starts_with("hf:") && !from.starts_with("hf://") {
        return Some("a repository is written as hf://OWNER/NAME[@REVISION]".to_owned());
    }
    let (scheme, rest) = from.split_once("://").unwrap_or(("", from));
    let path = rest.split(['?', '#']).next().unwrap_or_default();
    let parts: Vec<&str> = path.trim_end_matches('/').split('/').collect();
    let (host, parts) = parts.split_first()?;
    let host = host.to_ascii_lowercase();
    if host == "github.com" && parts.get(2) == Some(&"blob") {
        return Some("this link is a web page, not the file; replace /blob/ with /raw/".to_owned());
    }
    if !HUB_HOSTS.contains(&host.as_str()) {
        return None;
    }
    let is_model = !matches!(parts.first(), Some(&("datasets" | "spaces" | "api")));
    let page = |fix: String| Some(format!("this link is a web page, not a model; use {fix}"));
    match parts {
        [_, _, "blob", ..] | ["datasets" | "spaces", _, _, "blob", ..] => {
            Some("this link is a web page, not the file; replace /blob/ with /resolve/".to_owned())
        }
        [owner, name] | [owner, name, "tree", "main"] if is_model => {
            page(format!("hf://{owner}/{name}"))
        }
        [owner, name, "tree", revision] if is_model => {
            page(format!("hf://{owner}/{name}@{revision}"))
        }
        [owner, name, "tree", revision, ..] if is_model => {
            page(format!("hf://{owner}/{name}@{revision} and select the files with `include`"))
        }
        _ if scheme.is_empty() => Some("a URL needs its scheme; add https://".to_owned()),
        _ if scheme == "hf" => Some("omit the host, as in hf://OWNER/NAME[@REVISION]".to_owned()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_link_to_a_page_gets_the_source_that_was_meant() {
        let check = |from: &str, fix: &str| {
            let text = mistake(from).unwrap_or_else(|| panic!("{from} was accepted"));
            assert!(text.ends_with(fix), "{from}: {text}");
        };
        check("https://huggingface.co/a/b", "use hf://a/b");
        check("https://HF.co/a/b/?library=vllm", "use hf://a/b");
        check("huggingface.co/a/b", "use hf://a/b");
        check("hf://huggingface.co/a/b", "use hf://a/b");
        check("https://huggingface.co/a/b/tree/main", "use hf://a/b");
        check("https://huggingface.co/a/b/tree/v2", "use hf://a/b@v2");
        check("https://huggingface.co/a/b/tree/main/onnx", "`include`");
        check("https://huggingface.co/a/b/blob/main/m.gguf", "/resolve/");
        check("https://huggingface.co/datasets/a/b/blob/main/m.csv", "/resolve/");
        check("https://github.com/a/b/blob/main/m.gguf", "/raw/");
        check("huggingface.co/a/b/resolve/main/m.gguf", "add https://");
        check("hf:a/b", "hf://OWNER/NAME[@REVISION]");
    }

    #[test]
    fn other_sources_are_accepted() {
        for from in [
            "hf://a/b@main",
            "https://huggingface.co/a/b/resolve/main/blob/m.gguf?download=true",
            "https://store.example/a/b/blob/m.gguf",
            "/models/huggingface.co/a/b",
            "models/m.gguf",
            "",
        ] {
            assert_eq!(mistake(from), None, "{from}");
        }
    }

    proptest! {
        #[test]
        fn a_suggested_repository_is_accepted(
            owner in "[A-Z][a-z0-9-]{0,9}",
            name in "[A-Za-z0-9][A-Za-z0-9._-]{0,9}",
            tail in "(/|/tree/[a-z0-9]{1,6}|\\?x=/y|#z)?",
        ) {
            let text = mistake(&format!("https://huggingface.co/{owner}/{name}{tail}")).unwrap();
            let suggested = text.rsplit(' ').next().unwrap();
            let repository = format!("hf://{owner}/{name}");
            prop_assert!(suggested.starts_with(&repository));
            prop_assert_eq!(mistake(suggested), None);
        }
    }
}
