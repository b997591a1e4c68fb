//! The simulated engine's tokenizer, chat template and model. One word is one token.

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// The word after which an answer without a token limit stops.
const LAST_WORD: &str = "done.";
const WORDS: [&str; 32] = [
    "the", "a", "every", "idle", "busy", "fast", "large", "spare", "node", "rack", "switch",
    "model", "token", "queue", "job", "lease", "serves", "trains", "waits", "moves", "starts",
    "stops", "shares", "counts", "and", "or", "before", "after", "until", "while", "again",
    LAST_WORD,
];
const VOCABULARY: u64 = 1_000_000;

/// Returns the first `tokens` tokens of the answer to a chat whose only message is the user's `prompt`.
pub fn expected_answer(prompt: &str, tokens: usize) -> String {
    let mut model = Model::after(&prompt_ids(prompt));
    (0..tokens).flat_map(|_| [" ", model.generate().word]).collect()
}

/// Returns the number of input tokens of a chat whose only message is the user's `prompt`.
pub fn prompt_tokens(prompt: &str) -> u64 {
    prompt_ids(prompt).len() as u64
}

/// Returns the input tokens of a chat whose only message is the user's `prompt`.
pub(crate) fn prompt_ids(prompt: &str) -> Vec<u32> {
    chat([("user", prompt)])
}

pub(super) fn tokenize(text: &str) -> impl Iterator<Item = u32> {
    text.split_whitespace().map(id)
}

/// Applies the chat template to messages, each of which is a role and a text.
pub(super) fn chat<'a>(messages: impl IntoIterator<Item = (&'a str, &'a str)>) -> Vec<u32> {
    let mut ids = Vec::new();
    for (role, text) in messages {
        ids.push(id(&format!("<|{role}|>")));
        ids.extend(tokenize(text));
        ids.push(id("<|end|>"));
    }
    ids.push(id("<|assistant|>"));
    ids
}

fn id(word: &str) -> u32 {
    (xxh3_64(word.as_bytes()) % VOCABULARY) as u32
}

/// Extends the hash of a token sequence by one token.
pub(super) fn chain(hash: u64, id: u32) -> u64 {
    xxh3_64_with_seed(&id.to_le_bytes(), hash)
}

/// An output token. Its text is a space followed by the word.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Token {
    pub(super) id: u32,
    pub(super) word: &'static str,
}

/// Generates tokens. Its state depends only on the token sequence, and not on where the prompt ended.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Model {
    hash: u64,
    last: Option<u32>,
}

impl Model {
    pub(super) fn after(prompt: &[u32]) -> Model {
        Model { hash: prompt.iter().copied().fold(0, chain), last: prompt.last().copied() }
    }

    pub(super) fn generate(&mut self) -> Token {
        let word = WORDS[(self.hash % WORDS.len() as u64) as usize];
        let token = Token { id: id(word), word };
        *self = Model { hash: chain(self.hash, token.id), last: Some(token.id) };
        token
    }

    /// Whether the answer has reached its natural end.
    pub(super) fn is_done(&self) -> bool {
        self.last == Some(id(LAST_WORD))
    }

    /// Returns a unit vector that depends on the token sequence.
    pub(super) fn embedding(&self) -> Vec<f32> {
        let parts = self.hash.to_le_bytes().map(|byte| f32::from(byte) - 127.5);
        let length = parts.iter().map(|part| part * part).sum::<f32>().sqrt();
        parts.iter().map(|part| part / length).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_continues_from_any_prefix_and_diverges_after_a_lost_token() {
        let generate = |prompt: &[u32], count| {
            let mut model = Model::after(prompt);
            (0..count).map(|_| model.generate().id).collect::<Vec<_>>()
        };
        let prompt = chat([("user", "Why is the sky blue?")]);
        let whole = generate(&prompt, 40);
        assert_eq!(
            tokenize(&expected_answer("Why is the sky blue?", 40)).collect::<Vec<_>>(),
            whole
        );
        for cut in 1..30 {
            assert_eq!(generate(&[&prompt, &whole[..cut]].concat(), 40 - cut), whole[cut..]);
            assert_ne!(generate(&[&prompt, &whole[..cut - 1]].concat(), 40 - cut), whole[cut..]);
        }
    }
}
