"""The answers of the scripted models: a thought, followed by a remark and two tool calls, or by a JSON document.

Each section has several variants, which are equally likely with sampling. The first is chosen at temperature 0. A model
writes a document only if a grammar forbids the remark. A `|` separates the tokens of the model for llama.cpp.
"""

THOUGHTS = [
    "\nThe user| wants| two| forecasts| 🌦| so| I will| look| them| up.|\n\nOslo| comes| first.",
    '\nLet me| see:| "Zürich"| lies| far| from| 東京,| hence| both| need| their| own| lookup.',
    "\nHmm,| nobody| knows| tomorrow's| sky| unless| some| service| tells| us| about| clouds.",
]
REMARKS = [
    "\n\nOne| moment| please| 🙂| while| those| reports| load.",
    "\n\nChecking| each| place| right| away,|\nas| you| asked.",
]
CALLS = [
    '\n{"name": "weather", "arguments": {"city": "Os|lo", |"days": 3}}|\n</tool_call>\n<tool_call>'
    '|\n{"name": "weather", "arguments": {"city": "Li|ma", |"days": 5}}|\n</tool_call>',
]
# The model for llama.cpp gives this answer to a prompt that ends in the cue.
CUE, CONCLUSION = "Forecast:", "Rain| everywhere."
DOCUMENTS = ['{"city": "Ber|gen", |"days": 7}', '{"city": "Qui|to", |"days": 9}']
