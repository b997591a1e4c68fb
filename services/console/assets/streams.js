// @ts-check
// The terminal, the playground and the API key that a tab remembers. Output is only ever inserted as text.
"use strict";

const MAX_UPLOAD_BYTES = 1 << 20;
const KEYS_PER_REQUEST = 8192;
const STALL_MS = 5000;

/** @param {string} text */
function setStatus(text) {
  const status = document.getElementById("status");
  // A screen reader would announce the same text again.
  if (status?.textContent !== text) status?.replaceChildren(text);
}

/** Sends a form, and throws the message of an error page.
 * @param {string} url @param {Record<string, string>} fields @param {AbortSignal} [signal] */
async function post(url, fields, signal) {
  const response = await fetch(url, { method: "POST", body: new URLSearchParams(fields), signal });
  if (response.redirected) throw new Error("You are signed out. Reload the page.");
  if (response.ok) return response;
  const page = new DOMParser().parseFromString(await response.text(), "text/html");
  throw new Error((page.querySelector("[role=alert]") ?? page.body).textContent || `The request failed (${response.status}).`);
}

/** Calls `handle` with each line of a response, as it arrives. @param {Response} response @param {(line: string) => void} handle */
async function readLines(response, handle) {
  const reader = response.body?.pipeThrough(new TextDecoderStream()).getReader();
  for (let rest = "", chunk; (chunk = (await reader?.read())?.value) !== undefined; ) {
    const lines = (rest + chunk).split("\n");
    rest = lines.pop() ?? "";
    lines.forEach(handle);
  }
}

/** @param {HTMLFormElement} form */
function fieldsOf(form) {
  return Object.fromEntries([...new FormData(form)].map(([name, value]) => [name, String(value)]));
}

/** Runs `work` instead of sending a form, once at a time.
 * @param {HTMLFormElement} form @param {(fields: Record<string, string>) => Promise<void>} work */
function onSubmit(form, work) {
  const button = /** @type {HTMLButtonElement} */ (form.querySelector(".primary"));
  button.disabled = false;
  form.addEventListener("submit", async (event) => {
    event.preventDefault();
    if (button.disabled) return;
    button.disabled = true;
    await work(fieldsOf(form)).catch((error) => setStatus(error.name === "AbortError" ? "Stopped." : error.message));
    button.disabled = false;
  });
}

/** @type {Record<string, string>} */
const CURSOR_KEYS = { ArrowUp: "A", ArrowDown: "B", ArrowRight: "C", ArrowLeft: "D", Home: "H", End: "F" };
/** @type {Record<string, string>} */
const SPECIAL_KEYS = {
  ...{ Enter: "\r", Backspace: "\x7f", Tab: "\t", Escape: "\x1b", Interrupt: "\x03" },
  ...{ Insert: "\x1b[2~", Delete: "\x1b[3~", PageUp: "\x1b[5~", PageDown: "\x1b[6~" },
  ...Object.fromEntries("OP OQ OR OS [15~ [17~ [18~ [19~ [20~ [21~ [23~ [24~".split(" ").map((code, at) => [`F${at + 1}`, `\x1b${code}`])),
};

/** The bytes that xterm sends for a key, or nothing if the browser handles it.
 * @param {KeyboardEvent} event @param {boolean} isApplication */
function encodeKey(event, isApplication) {
  const { key, ctrlKey, altKey, shiftKey } = event;
  const isClipboard = (ctrlKey && /^[vVC]$/.test(key)) || (shiftKey && key === "Insert");
  if (event.isComposing || event.metaKey || (ctrlKey && altKey) || isClipboard || (shiftKey && key === "Tab")) return;
  const modifiers = 1 + Number(shiftKey) + 2 * Number(altKey) + 4 * Number(ctrlKey);
  if (key in CURSOR_KEYS) return `\x1b${modifiers > 1 ? `[1;${modifiers}` : isApplication ? "O" : "["}${CURSOR_KEYS[key]}`;
  if (key in SPECIAL_KEYS) return (altKey ? "\x1b" : "") + SPECIAL_KEYS[key];
  // On other alphabets, the position of the key selects the control character.
  const letter = /^[ -~]$/.test(key) ? key : event.code.replace(/^Key/, "");
  if (ctrlKey && /^[ @-_a-z]$/.test(letter)) return String.fromCharCode(letter.charCodeAt(0) & 31);
  if (ctrlKey && (key === "6" || key === "/")) return key === "6" ? "\x1e" : "\x1f";
  // On a Mac, Option types symbols such as the vertical bar.
  if (altKey && (navigator.platform.startsWith("Mac") ? /^[a-z.]$/ : /^[ -~]$/).test(key)) return `\x1b${key}`;
}

/** @typedef {[string, string | null, string | null, string]} Run */

/** Replaces only the rows that have changed, so that a selection survives. @param {HTMLElement} screen @param {Run[][]} rows */
function draw(screen, rows) {
  while (screen.children.length > rows.length) screen.lastChild?.remove();
  rows.forEach((runs, at) => {
    const row = document.createElement("div");
    runs.forEach(([text, foreground, background, classes], position) => {
      const span = row.appendChild(document.createElement("span"));
      span.textContent = position + 1 === runs.length && !background && !classes ? text.trimEnd() : text;
      span.className = classes;
      if (foreground) span.style.setProperty("--ink", foreground);
      if (background) span.style.setProperty("--paper", background);
    });
    const old = screen.children[at];
    if (!old) screen.append(row);
    else if (old.innerHTML !== row.innerHTML) old.replaceWith(row);
  });
}

/** The rows and columns that fit. @param {HTMLElement} screen */
function measure(screen) {
  const probe = screen.appendChild(document.createElement("span"));
  probe.textContent = "0".repeat(100);
  const width = probe.getBoundingClientRect().width / 100;
  probe.remove();
  const height = parseFloat(getComputedStyle(screen).lineHeight);
  return { columns: `${Math.floor(screen.clientWidth / width)}`, rows: `${Math.floor(screen.clientHeight / height)}` };
}

/** @param {HTMLFormElement} form */
function setUpTerminal(form) {
  const screen = /** @type {HTMLElement} */ (document.getElementById("screen"));
  const keyboard = /** @type {HTMLTextAreaElement} */ (document.getElementById("keyboard"));
  const state = { id: "", application_keys: false, bracketed_paste: false };
  let abort = new AbortController();
  /** The first entry is being sent. One request at a time keeps the keys in order. @type {Record<string, string>[]} */
  const queue = [];
  /** @param {Record<string, string>} fields */
  const send = async (fields) => {
    if (!state.id || queue.push(fields) > 1) return;
    try {
      for (; queue.length; queue.shift()) {
        const timer = setTimeout(() => state.id && setStatus("The program is not reading its input. Reload the page to end it."), STALL_MS);
        await post(`/console/terminals/${state.id}`, queue[0]).finally(() => clearTimeout(timer));
        if (state.id) setStatus("Connected.");
      }
    } catch (error) {
      // A command with missing characters could do harm, so the terminal closes.
      queue.length = 0;
      abort.abort(error);
    }
  };
  /** @param {string} text */
  const type = (text) => {
    for (const keys of text.match(new RegExp(`[^]{1,${KEYS_PER_REQUEST}}`, "gu")) ?? []) {
      const last = queue.length > 1 ? queue[queue.length - 1] : {};
      if (last.keys?.length < KEYS_PER_REQUEST) last.keys += keys;
      else send({ keys });
    }
  };
  const typeText = () => {
    type(keyboard.value.replaceAll("\n", "\r"));
    keyboard.value = "";
  };
  keyboard.addEventListener("input", (event) => /** @type {InputEvent} */ (event).isComposing || typeText());
  keyboard.addEventListener("compositionend", typeText);
  keyboard.addEventListener("keydown", (event) => {
    const keys = state.id && encodeKey(event, state.application_keys);
    if (!keys) return;
    event.preventDefault();
    type(keys);
  });
  keyboard.addEventListener("paste", (event) => {
    event.preventDefault();
    // Control characters in pasted text could end the bracket, and run the rest as commands.
    const text = (event.clipboardData?.getData("text") ?? "").replace(/\r?\n/g, "\r").replace(/[^\t\r\P{Cc}]/gu, "");
    type(state.bracketed_paste ? `\x1b[200~${text}\x1b[201~` : text);
  });
  for (const button of document.querySelectorAll("[data-key]")) {
    button.addEventListener("click", () => {
      keyboard.focus();
      keyboard.dispatchEvent(new KeyboardEvent("keydown", { key: button.getAttribute("data-key") ?? "" }));
    });
  }
  screen.addEventListener("click", () => getSelection()?.toString() || keyboard.focus({ preventScroll: true }));
  screen.addEventListener("wheel", (event) => {
    if (state.id) event.preventDefault();
    if (queue.length < 2) send({ scroll: `${-3 * Math.sign(event.deltaY)}` });
  });
  new ResizeObserver(() => send(measure(screen))).observe(screen);
  addEventListener("pagehide", () => abort.abort());
  onSubmit(form, async (fields) => {
    abort = new AbortController();
    setStatus("Connecting…");
    let end = "the connection to the replica was lost";
    const response = await post(form.action, { ...fields, ...measure(screen) }, abort.signal);
    keyboard.focus({ preventScroll: true });
    await readLines(response, (line) => {
      const update = JSON.parse(line);
      Object.assign(state, update);
      if (update.id) setStatus("Connected.");
      if (update.rows) draw(screen, update.rows);
      end = update.end ?? end;
    }).catch(() => (end = abort.signal.reason?.message ?? end));
    state.id = "";
    setStatus(`Closed: ${end}`);
  });
}

/** The messages of the next request, or of the last one while no message is typed. @param {Record<string, string>} fields */
function conversation(fields) {
  const turns = [...document.querySelectorAll("#turns :is(.user, .assistant)")].map((turn) => ({ role: turn.className, content: turn.textContent }));
  if (fields.prompt || !turns.length) turns.push({ role: "user", content: fields.prompt || "Hello" });
  else turns.pop();
  return fields.system.trim() ? [{ role: "system", content: fields.system }, ...turns] : turns;
}

/** The code reads the key from the environment, so that it can be shared. @param {HTMLFormElement} form */
function showCode(form) {
  const [fields, [curl, python]] = [fieldsOf(form), form.querySelectorAll("#code code")];
  const max_tokens = Number(fields.max_tokens.replace(/\D/g, "") || form.max_tokens.placeholder);
  const body = { model: fields.model, messages: conversation(fields), max_tokens, ...(fields.temperature && { temperature: Number(fields.temperature) }) };
  const base = `${form.dataset.gateway ?? "https://GATEWAY"}/v1`;
  /** @param {string} text */
  const quote = (text) => `'${text.replaceAll("'", "'\\''")}'`;
  const headers = `-H "Authorization: Bearer $OPENAI_API_KEY" -H 'Content-Type: application/json'`;
  curl.textContent = `curl ${quote(`${base}/chat/completions`)} \\\n  ${headers} \\\n  -d ${quote(JSON.stringify(body))}`;
  python.textContent = [
    `from openai import OpenAI\n\nclient = OpenAI(base_url=${JSON.stringify(base)})  # Reads OPENAI_API_KEY.`,
    "answer = client.chat.completions.create(",
    ...Object.entries(body).map(([name, value]) => `    ${name}=${JSON.stringify(value)},`),
    ")\nprint(answer.choices[0].message.content)",
  ].join("\n");
}

/** @param {HTMLFormElement} form */
function setUpPlayground(form) {
  const turns = /** @type {HTMLElement} */ (document.getElementById("turns"));
  const stop = /** @type {HTMLButtonElement} */ (document.getElementById("stop"));
  const prompt = /** @type {HTMLTextAreaElement} */ (form.querySelector("[name=prompt]"));
  let abort = new AbortController();
  /** @param {string} className @param {string} textContent */
  const add = (className, textContent) => turns.appendChild(Object.assign(document.createElement("p"), { className, textContent }));
  // Reloading the page must not create another trial key.
  history.replaceState(null, "", form.action + location.search);
  stop.addEventListener("click", () => abort.abort());
  document.getElementById("clear")?.addEventListener("click", () => (abort.abort(), turns.replaceChildren(), showCode(form)));
  form.addEventListener("input", () => showCode(form));
  showCode(form);
  prompt.addEventListener("keydown", (event) => event.key === "Enter" && (event.ctrlKey || event.metaKey) && form.requestSubmit());
  /** @param {Record<string, string>} fields */
  const ask = async (fields) => {
    const [messages, began] = [JSON.stringify(conversation(fields)), performance.now()];
    setStatus("Waiting for the model…");
    const response = await post(form.action, { ...fields, prompt: "", system: "", messages }, abort.signal);
    const [, reasoning, answer] = [add("user", fields.prompt), add("muted", ""), add("assistant", "")];
    const bill = add("bill muted", "");
    let [summary, note] = ["The answer was cut off.", ""];
    prompt.value = "";
    setStatus("Answering…");
    await readLines(response, (line) => {
      if (!/^data: ?\{/.test(line)) return;
      const { choices, usage, error } = JSON.parse(line.slice(5));
      if (error) throw new Error(error.message);
      const { delta, finish_reason } = choices?.[0] ?? {};
      reasoning.append(delta?.reasoning_content ?? delta?.reasoning ?? "");
      answer.append(delta?.content ?? "");
      if (finish_reason === "length") note = " The answer reached the maximum.";
      if (usage) summary = `${usage.prompt_tokens} input and ${usage.completion_tokens} output tokens.`;
      const cost = usage?.cost?.toLocaleString("en-US", { maximumSignificantDigits: 3 });
      if (cost) bill.textContent = `$${cost} · ${((performance.now() - began) / 1000).toFixed(1)} s · ${summary}`;
    }).finally(() => (bill.textContent ||= "The cost of this answer is on the Requests page."));
    setStatus(summary + note);
  };
  onSubmit(form, (fields) => {
    [abort, stop.disabled] = [new AbortController(), false];
    return ask(fields).finally(() => (stop.disabled = true));
  });
}

/** Keeps the API key until the tab closes, or another user appears in it. A browser can block storage. */
function rememberKey() {
  const [field, user] = [document.querySelector("input[name=key]"), document.querySelector(".who")?.getAttribute("title") ?? ""];
  try {
    if (sessionStorage.getItem("user") !== user) sessionStorage.clear();
    sessionStorage.setItem("user", user);
    if (!(field instanceof HTMLInputElement)) return;
    field.value ||= sessionStorage.getItem("key") ?? "";
    const save = () => sessionStorage.setItem("key", field.value);
    field.addEventListener("input", save);
    save();
  } catch {}
}

/** Copies a chosen file into the form. @param {HTMLInputElement} picker */
async function loadFile(picker) {
  const [file, area] = [picker.files?.[0], picker.form?.querySelector("textarea")];
  if (!file || !area) return;
  area.value = "";
  if (file.size > MAX_UPLOAD_BYTES) return setStatus("The file exceeds 1 MiB. Upload it to the gateway's /v1/files instead.");
  const bytes = new Uint8Array(await file.arrayBuffer());
  try {
    area.value = new TextDecoder({ 0xff: "utf-16le", 0xfe: "utf-16be" }[bytes[0]], { fatal: true }).decode(bytes);
    setStatus("");
  } catch {
    setStatus("The file is not valid text. Save it as UTF-8.");
  }
}

rememberKey();
for (const form of document.forms) {
  if (form.id === "shell") setUpTerminal(form);
  if (form.id === "chat") setUpPlayground(form);
}
document.getElementById("upload")?.addEventListener("change", (event) => loadFile(/** @type {HTMLInputElement} */ (event.target)));
