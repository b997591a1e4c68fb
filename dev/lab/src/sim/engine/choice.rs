//! One sequence of an answer: its tokens, its end, and the part that a stream has not sent yet. It never waits.

use super::tokens::{Model, Token};

/// The conditions that end a choice.
#[derive(Debug)]
pub(super) struct Ending {
    /// A choice with a limit ignores its natural end, so that clients control its length.
    pub(super) limit: Option<usize>,
    pub(super) stop: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Finish {
    Stop,
    Length,
}

#[derive(Debug)]
pub(super) struct Choice {
    /// The index of its prompt.
    pub(super) prompt: usize,
    pub(super) output: Vec<Token>,
    /// The model's words need no escaping in JSON.
    pub(super) text: String,
    pub(super) finish: Option<Finish>,
    model: Model,
    sent_tokens: usize,
    sent_bytes: usize,
    has_sent_finish: bool,
}

/// The content of one event, or of a whole choice.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Part<'a> {
    pub(super) text: &'a str,
    pub(super) tokens: &'a [Token],
    pub(super) finish: Option<Finish>,
    pub(super) is_first: bool,
}

impl Choice {
    pub(super) fn new(prompt: usize, model: Model, ending: &Ending) -> Choice {
        Choice {
            prompt,
            output: Vec::new(),
            text: String::new(),
            // A continued answer can be complete before its first token.
            finish: (ending.limit.is_none() && model.is_done()).then_some(Finish::Stop),
            model,
            sent_tokens: 0,
            sent_bytes: 0,
            has_sent_finish: false,
        }
    }

    pub(super) fn generate(&mut self, ending: &Ending) {
        let (token, before) = (self.model.generate(), self.text.len());
        self.output.push(token);
        self.text.extend([" ", token.word]);
        let find = |stop: &String| {
            let from = before.saturating_sub(stop.len());
            Some(from + self.text[from..].find(stop)?)
        };
        self.finish = match (ending.stop.iter().filter_map(find).min(), ending.limit) {
            (Some(at), _) => {
                self.text.truncate(at);
                Some(Finish::Stop)
            }
            (None, Some(limit)) => (self.output.len() >= limit).then_some(Finish::Length),
            (None, None) => self.model.is_done().then_some(Finish::Stop),
        };
    }

    pub(super) fn whole(&self) -> Part<'_> {
        Part { text: &self.text, tokens: &self.output, finish: self.finish, is_first: true }
    }

    /// Returns the next event's content, if one is due. Events after the first have `interval` tokens.
    ///
    /// Like vLLM, it withholds as much text as could be the start of a stop string, but no tokens.
    pub(super) fn unsent(&self, ending: &Ending, interval: usize) -> Option<Part<'_>> {
        let (tokens, is_first) = (&self.output[self.sent_tokens..], self.sent_tokens == 0);
        let withheld = match self.finish {
            Some(_) if self.has_sent_finish => return None,
            Some(_) => 0,
            None if !is_first && tokens.len() < interval => return None,
            None => ending.stop.iter().map(|stop| stop.len() - 1).max().unwrap_or(0),
        };
        let text = &self.text[self.sent_bytes..self.text.len().saturating_sub(withheld)];
        Some(Part { text, tokens, finish: self.finish, is_first })
    }

    /// Records that the result of [`Self::unsent`], whose text had `bytes` bytes, was sent.
    pub(super) fn mark_sent(&mut self, bytes: usize) {
        self.sent_bytes += bytes;
        (self.sent_tokens, self.has_sent_finish) = (self.output.len(), self.finish.is_some());
    }
}
