//! Test fixture: calls the REST API with the real `curl`.

use std::process::Command;

use serde_json::Value;

use crate::rig::text;

/// A URL prefix, and the options that identify the caller.
#[derive(Clone)]
pub(crate) struct Curl {
    base: String,
    options: Vec<String>,
}

#[derive(Debug)]
pub(super) struct Reply {
    pub(super) status: u16,
    headers: String,
    pub(super) body: String,
}

impl Curl {
    pub(super) fn new(base: String) -> Curl {
        Curl { base, options: Vec::new() }
    }

    pub(super) fn with(&self, options: &[&str]) -> Curl {
        let mut curl = self.clone();
        curl.options.extend(options.iter().map(|option| (*option).to_owned()));
        curl
    }

    pub(super) fn header(&self, header: &str) -> Curl {
        self.with(&["--header", header])
    }

    pub(super) fn get(&self, path: &str) -> Reply {
        Reply::parse(&run(self.arguments(path)))
    }

    /// Sends requests (method, path and JSON body) in order, with one process and one connection.
    pub(super) fn send_all(&self, requests: &[(String, String, Value)]) -> Vec<Reply> {
        const END: &str = "\u{1e}";
        let arguments = requests.iter().map(|(method, path, body)| {
            let curl = self.header("Content-Type: application/json");
            let options =
                ["--request", method, "--data-binary", &body.to_string(), "--write-out", END];
            curl.with(&options).arguments(path)
        });
        let output = run(arguments.collect::<Vec<_>>().join(&"--next".to_owned()));
        let replies: Vec<Reply> = output.split_terminator(END).map(Reply::parse).collect();
        assert_eq!(replies.len(), requests.len());
        replies
    }

    pub(super) fn send(&self, method: &str, path: &str, body: &Value) -> Reply {
        self.with(&["--request", method]).upload(path, "application/json", &body.to_string())
    }

    pub(super) fn post(&self, path: &str, body: &Value) -> Reply {
        self.send("POST", path, body)
    }

    pub(super) fn upload(&self, path: &str, content_type: &str, body: &str) -> Reply {
        self.header(&format!("Content-Type: {content_type}"))
            .with(&["--data-binary", body])
            .get(path)
    }

    fn arguments(&self, path: &str) -> Vec<String> {
        let mut curl = self.with(&["--include", "--globoff", "--noproxy", "*"]);
        curl = curl.with(&[
            "--max-time",
            "60",
            "--header",
            "Expect:",
            &format!("{}{path}", self.base),
        ]);
        curl.options
    }
}

fn run(arguments: Vec<String>) -> String {
    let mut curl = Command::new("curl");
    let output =
        curl.args(["--silent", "--show-error", "--fail-early"]).args(&arguments).output().unwrap();
    assert!(output.status.success(), "{:?}: {}", arguments.last(), text(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

impl Reply {
    fn parse(response: &str) -> Reply {
        let (headers, body) = response.split_once("\r\n\r\n").unwrap();
        let status = headers.split(' ').nth(1).unwrap().parse().unwrap();
        Reply { status, headers: headers.to_owned(), body: body.to_owned() }
    }

    /// The body of a successful response.
    pub(super) fn json(&self) -> Value {
        assert!(matches!(self.status, 200 | 201), "{self:?}");
        serde_json::from_str(&self.body).unwrap()
    }

    /// The values of a successful stream.
    pub(super) fn lines(&self) -> Vec<Value> {
        assert_eq!(self.status, 200, "{self:?}");
        self.body.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }

    /// The status and the code of an error, such as `404 not_found`.
    pub(super) fn error(&self) -> String {
        let body: Value = serde_json::from_str(&self.body).unwrap_or_default();
        format!("{} {}", self.status, body["error"]["code"].as_str().unwrap_or(&self.body))
    }

    pub(super) fn header(&self, name: &str) -> Option<&str> {
        self.headers.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
    }
}
