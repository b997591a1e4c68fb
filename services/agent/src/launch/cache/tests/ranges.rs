//! Tests downloads from a source that, like the Hugging Face Hub's CDN, serves large files only in bounded ranges.

use super::server::{Node, Reply, Server, entry, sha256, weights};

async fn cdn(etag: &'static str) -> Server {
    Server::start(move |earlier, request| {
        let range = request.header("range").trim_start_matches("bytes=").split_once('-');
        let Some((Ok(first), Ok(last))) =
            range.map(|(first, last)| (first.parse::<usize>(), last.parse::<usize>()))
        else {
            return Reply::new(400, "");
        };
        let last = last.min(3_999);
        let reply = Reply::new(206, &weights(1)[first..=last])
            .with("content-range", &format!("bytes {first}-{last}/4000"))
            .with("etag", etag);
        if earlier == 2 { reply.cut(100) } else { reply }
    })
    .await
}

fn ranges(server: &Server) -> Vec<String> {
    server.requests().iter().map(|request| request.header("range").replace("bytes=", "")).collect()
}

#[tokio::test]
async fn a_rejected_file_is_requested_in_ranges() {
    for (etag, checksum) in [("1", String::new()), ("W/1", sha256(&weights(1)))] {
        let cdn = cdn(etag).await;
        assert_eq!(
            Node::new(None).read(&entry("k", &cdn.url, |file| file.sha256 = checksum)).await,
            weights(1)
        );
        assert_eq!(ranges(&cdn), ["", "0-1499", "1500-2999", "1600-3099", "3100-3999"]);
    }
    let error = Node::new(None).error(&entry("k", &cdn("W/1").await.url, |_| ())).await;
    assert!(error.ends_with("set `sha256`"), "{error}");
}

#[tokio::test]
async fn a_file_above_50_gb_is_never_requested_whole() {
    let cdn = cdn("1").await;
    let error = Node::new(None)
        .error(&entry("k", &cdn.url, |file| file.size_bytes = Some(50_000_000_001)))
        .await;
    assert!(error.contains("the file has 4000 bytes"), "{error}");
    assert_eq!(ranges(&cdn), ["0-1499"]);
}
