//! Marks the parts of a message that a client may display in its own way, so that it need not know their wording.

use std::fmt;

/// A part of a message. Format it into the message, so that the two cannot differ.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MessagePart {
    /// What the part stands for.
    pub meaning: Meaning,
    /// The part, exactly as it appears in the message.
    pub text: String,
}

/// What a part of a message stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Meaning {
    /// A duration in milliseconds.
    Duration(u64),
    /// A reference to a log entry. The message is complete without it.
    LogIndex,
    /// The command that ends a hold.
    ReleaseCommand,
    /// Why a replica of a job stops, without the replica's name and the event.
    StopCause,
}

impl MessagePart {
    pub(super) fn new(meaning: Meaning, text: impl Into<String>) -> MessagePart {
        MessagePart { meaning, text: text.into() }
    }

    pub(super) fn duration(ms: u64) -> MessagePart {
        MessagePart::new(Meaning::Duration(ms), format!("{ms} ms"))
    }

    pub(super) fn release_command() -> MessagePart {
        MessagePart::new(Meaning::ReleaseCommand, "`rowen job release`")
    }
}

impl fmt::Display for MessagePart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}
