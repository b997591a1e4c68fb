//! The inference routes that the gateway forwards, and the engines that it forwards them to.

/// A route that the gateway forwards to an engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Route {
    Chat,
    Completions,
    Embeddings,
    Responses,
    Messages,
    CountTokens,
}

impl Route {
    pub(crate) fn of_path(path: &str) -> Option<Route> {
        use Route::*;
        [Chat, Completions, Embeddings, Responses, Messages, CountTokens]
            .into_iter()
            .find(|route| route.path() == path)
    }

    pub(crate) fn path(self) -> &'static str {
        match self {
            Route::Chat => "/v1/chat/completions",
            Route::Completions => "/v1/completions",
            Route::Embeddings => "/v1/embeddings",
            Route::Responses => "/v1/responses",
            Route::Messages => "/v1/messages",
            Route::CountTokens => "/v1/messages/count_tokens",
        }
    }

    /// The request field that contains the prompt.
    pub(crate) fn prompt_field(self) -> &'static str {
        match self {
            Route::Chat | Route::Messages | Route::CountTokens => "messages",
            Route::Completions => "prompt",
            Route::Embeddings | Route::Responses => "input",
        }
    }

    pub(crate) fn is_anthropic(self) -> bool {
        matches!(self, Route::Messages | Route::CountTokens)
    }

    /// Whether a stream consists of chunks with `choices`, followed by `[DONE]`.
    pub(crate) fn has_choices(self) -> bool {
        matches!(self, Route::Chat | Route::Completions)
    }

    pub(crate) fn generates(self) -> bool {
        !matches!(self, Route::Embeddings | Route::CountTokens)
    }
}

/// An inference engine. Each has its own fields for caching, running totals and token IDs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Engine {
    LlamaCpp,
    Vllm,
    Sglang,
}

impl Engine {
    /// The routes that run the model and that gateways do not use. An empty JSON object changes nothing on any of them.
    pub(crate) fn other_routes(self) -> &'static [&'static str] {
        match self {
            Engine::LlamaCpp => &["/completion"],
            Engine::Vllm => &["/invocations", "/pooling", "/inference/v1/generate"],
            Engine::Sglang => &["/generate", "/invocations"],
        }
    }

    pub(crate) fn of_name(name: &str) -> Option<Engine> {
        match name {
            "llama.cpp" => Some(Engine::LlamaCpp),
            "vllm" => Some(Engine::Vllm),
            "sglang" => Some(Engine::Sglang),
            _ => None,
        }
    }
}
