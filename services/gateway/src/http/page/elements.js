// Creates elements, and formats numbers.
// Names and texts are untrusted: they are inserted as text nodes, never as markup.
"use strict";

const $ = (id) => document.getElementById(id);
function make(tag, name, ...children) {
  const element = document.createElement(tag);
  if (name) element.className = name;
  element.append(...children.map((child) => (child instanceof Node ? child : String(child))));
  return element;
}

function shape(tag, attributes, tooltip) {
  const element = document.createElementNS($("curve").namespaceURI, tag);
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, value);
  if (tooltip) element.appendChild(shape("title", {})).append(tooltip);
  return element;
}

// Creates an entry of a list: a number with its name.
const entry = (name, value) => make("div", "", make("dt", "", name), make("dd", "", value));
const show = (id, ...children) => $(id).replaceChildren(...children);
const quiet = (text) => make("span", "quiet", text);

// Replacing equal elements would swallow a click on them, and make a screen reader repeat them.
function showIfChanged(id, ...children) {
  const next = $(id).cloneNode();
  next.append(...children);
  if (!next.isEqualNode($(id))) show(id, ...next.childNodes);
}

// Fills the body of a table. Each cell gets the name of its column, which a narrow screen shows above it.
function showRows(id, rows) {
  const names = [...$(id).parentNode.tHead.rows[0].cells].map((it) => it.textContent);
  for (const row of rows) for (const [index, cell] of [...row.cells].entries()) cell.dataset.column = names[index];
  showIfChanged(id, ...rows);
}

// Creates a dash in the colour of a run.
function swatch(colour) {
  const element = make("i", "swatch");
  element.style.background = colour;
  return element;
}

const COLOURS = {
  ready: "good",
  serving: "good",
  ok: "good",
  standby: "wait",
  dialing: "wait",
  draining: "wait",
  loading: "wait",
  truncated: "wait",
  away: "",
  missing: "bad",
  lost: "bad",
  refused: "bad",
  invalid: "bad",
  too_long: "bad",
  no_answer: "bad",
  low_mass: "bad",
  no_verdict: "bad",
  deadline_exceeded: "bad",
  unavailable: "bad",
  internal: "bad",
};
const tag = (state, text = state) =>
  make("span", "tag " + (Object.hasOwn(COLOURS, state) ? COLOURS[state] : ""), text.replaceAll("_", " "));

// Replaces the options of a list, unless they are the same. Returns true if they have changed.
function setOptions(select, names) {
  const known = [...select.options].map((it) => it.value);
  if (JSON.stringify(known) === JSON.stringify(names)) return false;
  select.replaceChildren(...names.map((name) => new Option(name, name)));
  return true;
}

// === numbers ===

const DASH = "\u2013";
const count = (number) => Math.round(number).toLocaleString("en");
const sum = (list, value) => list.reduce((total, it) => total + value(it), 0);
const age = (seconds) =>
  seconds < 1
    ? Math.round(seconds * 1000) + " ms"
    : seconds < 120
      ? Math.round(seconds) + " s"
      : Math.round(seconds / 60) + " min";
const percent = (share) => Math.round(100 * share) + "%";
const decimal = (value) => (value !== 0 && Math.abs(value) < 0.01 ? value.toPrecision(1) : value.toFixed(2));
const orDash = (value, format) => (value === null ? DASH : format(value));
const counted = (number, noun) => `${count(number)} ${noun}${number === 1 ? "" : "s"}`;
const largest = (values) => values.reduce((a, b) => Math.max(a, b), -Infinity);
const smallest = (values) => values.reduce((a, b) => Math.min(a, b), Infinity);

// Formats seconds since 1970 as a time of day, with the date unless it is today. The gateway's messages, budgets and
// months are in UTC, so all times are.
function clockTime(seconds) {
  const [day, time] = new Date(1000 * seconds).toISOString().split(/[T.]/);
  return `${new Date().toISOString().startsWith(day) ? "" : day + " "}${time}\u00a0UTC`;
}
