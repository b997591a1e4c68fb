//! Bounds the tokens that a request can use, from its fields alone.

use crate::{
    failure::Failure,
    json::Object,
    route::{Engine, Route},
};

/// The names of the output limit. Each engine ignores some of them.
pub(crate) const OUTPUT_LIMITS: [&str; 4] =
    ["n_predict", "max_completion_tokens", "max_tokens", "max_output_tokens"];
/// The names of the number of choices. Only llama.cpp knows the second.
pub(crate) const CHOICE_COUNTS: [&str; 2] = ["n", "n_cmpl"];
/// The output limit of a completion that has none, in vLLM and SGLang.
const DEFAULT_COMPLETION_TOKENS: i64 = 16;
/// The context length that is assumed if an engine reports none.
const ASSUMED_CONTEXT_TOKENS: u64 = 1 << 20;
/// An allowance for what a chat template adds, such as a default system prompt.
const TEMPLATE_TOKENS: u64 = 128;
/// An allowance for the special tokens around a prompt without a template.
const SPECIAL_TOKENS: u64 = 2;
const MAX_CHOICES: i64 = 1 << 16;

/// The size of a request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Size {
    route: Route,
    body_bytes: u64,
    /// The part of the body that a chat template can expand.
    tool_bytes: u64,
    /// The number of tokens in the text of the body, if an engine has counted them.
    pub(crate) body_tokens: Option<u64>,
    /// The number of prompts in a batch.
    pub(crate) prompts: u64,
    /// The values of `n` and of llama.cpp's `n_cmpl`.
    n: [Option<i64>; 2],
    /// The values of [`OUTPUT_LIMITS`]. llama.cpp reads a negative value as no limit.
    limits: [Option<i64>; 4],
}

impl Size {
    pub(crate) fn read(
        route: Route,
        fields: &Object<'_>,
        body_bytes: usize,
    ) -> Result<Size, Failure> {
        let (mut n, mut limits) = ([None; 2], [None; 4]);
        let keys = CHOICE_COUNTS.into_iter().chain(OUTPUT_LIMITS);
        for (value, key) in n.iter_mut().chain(&mut limits).zip(keys) {
            *value = fields.get(key).map(|json| integer(key, json)).transpose()?;
        }
        if n.iter().any(|n| *n > Some(MAX_CHOICES)) {
            return Err(Failure::invalid("n", format!("n must be at most {MAX_CHOICES}")));
        }
        let is_batch = matches!(route, Route::Completions | Route::Embeddings);
        let prompts =
            fields.get(route.prompt_field()).filter(|_| is_batch).map_or(1, count_prompts);
        let embeds = fields.get("prompt_embeds").filter(|_| is_batch).map_or(0, count_prompts);
        let tools = ["tools", "functions"].map(|key| fields.get(key).map_or(0, str::len) as u64);
        let (body_bytes, tool_bytes) = (body_bytes as u64, tools.iter().sum());
        Ok(Size {
            route,
            body_bytes,
            tool_bytes,
            body_tokens: None,
            prompts: prompts + embeds,
            n,
            limits,
        })
    }

    /// Replaces numbers such as "50" with the integers that were read. llama.cpp ignores a limit that is a string.
    pub(crate) fn normalize(&self, fields: &mut Object<'_>) {
        let keys = CHOICE_COUNTS.into_iter().chain(OUTPUT_LIMITS);
        for (value, key) in self.n.iter().chain(&self.limits).zip(keys) {
            if let Some(value) = value.filter(|_| fields.decode::<i64>(key).is_none()) {
                fields.set(key, value.to_string());
            }
        }
    }

    /// Whether `engine` reports no total for the answer. llama.cpp counts each choice, and reports only the first count
    /// unless the answer is streamed.
    pub(crate) fn lacks_total_on(&self, engine: Engine) -> bool {
        engine == Engine::LlamaCpp
            && self.route.has_choices()
            && self.prompts * self.choices_on(engine) > 1
    }

    /// The number of choices that `engine` generates for each prompt.
    pub(crate) fn choices_on(&self, engine: Engine) -> u64 {
        let [n, n_cmpl] = self.n;
        n_cmpl.filter(|_| engine == Engine::LlamaCpp).or(n).unwrap_or(1).max(1) as u64
    }

    /// The most sequences that any engine generates.
    pub(crate) fn sequences(&self) -> u64 {
        let choices = self.choices_on(Engine::LlamaCpp).max(self.choices_on(Engine::Vllm));
        if self.route.generates() { self.prompts * choices } else { 1 }
    }

    /// The output limit that `engine` applies to each choice, if there is one.
    pub(crate) fn limit_on(&self, engine: Engine) -> Option<u64> {
        let [n_predict, max_completion_tokens, max_tokens, max_output_tokens] = self.limits;
        let limit = match (engine, self.route) {
            (_, Route::Embeddings | Route::CountTokens) => Some(0),
            (Engine::LlamaCpp, Route::Chat | Route::Completions) => {
                n_predict.or(max_completion_tokens).or(max_tokens)
            }
            // llama.cpp converts these routes to a chat, and may keep the fields that take precedence there.
            (Engine::LlamaCpp, _) if n_predict.or(max_completion_tokens).is_some() => None,
            (_, Route::Responses) => max_output_tokens,
            (_, Route::Messages) => max_tokens,
            (_, Route::Completions) => max_tokens.or(Some(DEFAULT_COMPLETION_TOKENS)),
            (_, Route::Chat) => max_completion_tokens.or(max_tokens),
        };
        limit?.try_into().ok()
    }

    /// The most output tokens of each choice.
    pub(crate) fn output_bound(&self, engine: Engine, context_tokens: Option<u64>) -> u64 {
        self.limit_on(engine)
            .unwrap_or(u64::MAX)
            .min(context_tokens.unwrap_or(ASSUMED_CONTEXT_TOKENS))
    }

    /// The most tokens of all prompts, if they are text. A token has at least one byte.
    pub(crate) fn prompt_bound(&self, context_tokens: Option<u64>) -> u64 {
        let has_template = !matches!(self.route, Route::Completions | Route::Embeddings);
        let added = if has_template { TEMPLATE_TOKENS } else { SPECIAL_TOKENS * self.prompts };
        let context = context_tokens.unwrap_or(ASSUMED_CONTEXT_TOKENS);
        // A template can split the text at other places than the count did.
        let counted = self.body_tokens.map(|tokens| tokens + tokens / 50 + self.tool_bytes);
        (counted.unwrap_or(u64::MAX).min(self.body_bytes) + added)
            .min(context.saturating_mul(self.prompts))
    }

    /// Whether a count can lower [`Self::prompt_bound`] by much.
    pub(crate) fn is_worth_counting(&self) -> bool {
        self.body_bytes > 4 * TEMPLATE_TOKENS
    }

    /// The usual number of tokens in prompts of this size.
    pub(crate) fn prompt_estimate(&self) -> u64 {
        self.body_bytes / 4
    }
}

/// Engines also accept numbers such as 50.0 and "50".
pub(crate) fn integer(key: &'static str, json: &str) -> Result<i64, Failure> {
    let number = json.trim_matches('"').parse::<f64>().ok().filter(|number| number.is_finite());
    let number =
        number.ok_or_else(|| Failure::invalid(key, format!("{key} must be an integer")))?;
    Ok(number.ceil() as i64)
}

/// A prompt is a string or a list of token IDs. A batch is a list of either.
fn count_prompts(json: &str) -> u64 {
    if !json.starts_with('[') || memchr::memchr3(b'"', b'[', b'{', &json.as_bytes()[1..]).is_none()
    {
        return 1;
    }
    serde_json::from_str::<Vec<serde::de::IgnoredAny>>(json).map_or(1, |all| all.len() as u64)
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, test_runner::RngSeed};
    use serde_json::{Value, json};

    use super::*;

    /// A number in each form that engines accept.
    fn number(range: std::ops::Range<u64>) -> impl Strategy<Value = (u64, Value)> {
        (range, 0..3_usize).prop_map(|(n, form)| {
            (n, [json!(n), json!(n as f64), json!(n.to_string())][form].take())
        })
    }

    /// The number of prompts, the most tokens that they can have, and their JSON.
    fn prompts() -> impl Strategy<Value = (usize, usize, Value)> {
        let text = r#"[a"\\{\[\],é]{0,9}"#.prop_map(|text| (text.len(), json!(text)));
        let ids = prop::collection::vec(any::<u16>(), 1..9).prop_map(|ids| (ids.len(), json!(ids)));
        let one = prop_oneof![text, ids];
        let batch = prop::collection::vec(one.clone(), 1..5).prop_map(|all| {
            (all.len(), all.iter().map(|it| it.0).sum(), all.into_iter().map(|it| it.1).collect())
        });
        prop_oneof![one.prop_map(|(tokens, json)| (1, tokens, json)), batch]
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]

        #[test]
        fn the_bounds_cover_every_prompt_and_choice(
            (count, tokens, prompt) in prompts(),
            (n, n_json) in number(1..9),
            (limit, limit_json) in number(0..100_000),
        ) {
            let body = format!("{:#}", json!({"prompt": prompt, "n": n_json, "max_tokens": limit_json}));
            let size = Size::read(Route::Completions, &Object::parse(&body).unwrap(), body.len()).unwrap();
            prop_assert_eq!(size.sequences(), count as u64 * n);
            prop_assert!(size.prompt_bound(None) >= tokens as u64);
            for engine in [Engine::LlamaCpp, Engine::Vllm, Engine::Sglang] {
                prop_assert_eq!(size.output_bound(engine, Some(4_096)), limit.min(4_096));
            }
        }
    }
}
