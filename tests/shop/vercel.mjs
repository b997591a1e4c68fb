// Holds a conversation through the Vercel AI SDK with its default settings: `vercel.mjs whole|stream MODEL QUESTION...`.
// It prints the answers, and the cities for which the tool was called.

import { openai } from "@ai-sdk/openai";
import { ToolLoopAgent, tool } from "ai";
import { z } from "zod";

const [mode, model, ...questions] = process.argv.slice(2);
const [messages, answers, cities] = [[], [], []];
const weather = tool({
  description: "Returns the forecast for a city.",
  inputSchema: z.object({ city: z.string(), days: z.number() }),
  execute: ({ city, days }) => {
    cities.push(city);
    return `rain for ${days} days`;
  },
});
const agent = new ToolLoopAgent({ model: openai(model), tools: { weather } });
for (const content of questions) {
  messages.push({ role: "user", content });
  const result = await (mode === "stream" ? agent.stream({ messages }) : agent.generate({ messages }));
  answers.push(await result.text);
  messages.push(...(await result.response).messages);
}
console.log(JSON.stringify({ answers, cities: cities.sort() }));
