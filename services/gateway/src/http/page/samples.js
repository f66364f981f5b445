// The sampled groups of the chosen run: a list to search and sort, and the responses of one group.

const LIST_INTERVAL_MS = 1000,
  GROUPS_PER_PAGE = 50,
  MAX_PREVIEW_CHARS = 200,
  NEAREST_GROUPS = 5;
// Smaller samples are loaded again by themselves, until the user starts to read.
const MAX_FOLLOWED_BYTES = 1 << 20;

const FILTERS = {
  "all groups": () => true,
  "with an unscored response": (group) => group.unscored > 0,
  "with a truncated response": (group) => group.responses.some((it) => it.status === "truncated"),
  "without spread": (group) => group.scored.length > 1 && group.spread === 0,
  "the longest wins": (group) => winsAs(group, (other) => other.text.length < group.best.text.length),
  "the shortest wins": (group) => winsAs(group, (other) => other.text.length > group.best.text.length),
};
// Each returns the key of a group. The lowest comes first.
const ORDERS = {
  "newest first": (group) => -group.time,
  "oldest first": (group) => group.time,
  "highest reward first": (group) => -(group.best.score ?? -Infinity),
  "lowest reward first": (group) => group.scored.at(-1)?.score ?? Infinity,
  "widest spread first": (group) => -group.spread,
  "longest winner first": (group) => -group.best.text.length,
  "shortest winner first": (group) => group.best.text.length,
};
// With the name of a check, this is a further order.
const DISAGREEMENT = "most disagreement with ";
const winsAs = (group, isBeaten) =>
  group.spread > 0 && group.scored.every((it) => it.text === group.best.text || isBeaten(it));

let runs = []; // the rows of the usage that have a run
let keepsSamples = null; // null until the gateway has told
let ownGateway = "";
let view = newView(null);
let colouring = null; // the pending request for colours

function newView(run) {
  return {
    run, // its model, its tenant and its name
    counts: undefined, // the gateway's counts of its samples; null if they cannot be read
    revision: 0, // that of the loaded groups
    groups: [],
    gateways: [], // those that have answered the run, and have not ended since
    period: null, // the times `from` and `to` that were chosen on a curve
    listed: [],
    shown: GROUPS_PER_PAGE,
    open: null,
    isNearest: false, // true if the period has no groups, and the nearest ones are listed
    isReading: false,
    isOpenKept: false, // false while a group that arrives may take the place of the open one
    isAwaited: false, // true if the page scrolls to the groups when they arrive
    download: null, // the pending request for the groups
    problem: "",
  };
}

// === loading ===

// A gateway of the last release refuses the parameter `pin`.
const queryOf = (id) => ({ ...id, pin: runs.some((row) => row.run_pin) ? id.pin : undefined });

function followSamples(counts) {
  view.counts = counts;
  const mayReplace = !view.revision || (!view.isReading && counts?.bytes < MAX_FOLLOWED_BYTES);
  if (mayReplace) loadSamples();
  drawSampleExtent();
}

const hasNewSamples = () => Boolean(view.counts) && view.counts.revision !== view.revision;

// Loads the samples, first those of the chosen period, and lists them as they arrive.
async function loadSamples() {
  const backFrom = view.period?.to ?? Infinity;
  if (!hasNewSamples() || view.download?.backFrom === backFrom) return;

  // the user may choose another run or period meanwhile
  view.download?.abort();
  const loading = view,
    { revision } = view.counts,
    download = (view.download = Object.assign(new AbortController(), { backFrom }));
  const arrived = new Map();
  const listArrived = () => [...arrived.values()].map((it) => (it.group ??= toGroup(it.rows, it.lines)));
  let listedAt = performance.now();
  try {
    for await (const line of fetchLines("api/samples", { ...queryOf(view.run), back_from: backFrom }, download)) {
      const row = JSON.parse(line),
        { rows = [], lines = [] } = arrived.get(row.sample.group) ?? {};
      arrived.set(row.sample.group, { rows: [...rows, row], lines: [...lines, line + "\n"] });
      if (performance.now() - listedAt < LIST_INTERVAL_MS) continue;
      view.groups = [...view.groups.filter((it) => !arrived.has(it.id)), ...listArrived()];
      listGroups();
      listedAt = performance.now();
    }
    Object.assign(loading, { groups: listArrived(), revision, problem: "" });
  } catch (error) {
    if (loading.download !== download) return;
    loading.problem = "The samples cannot be loaded: " + error.message;
  }
  loading.download = null;
  listGroups();
}

function toGroup(rows, lines) {
  const [first] = rows,
    { group: id, time, generation, options } = first.sample;
  const prompt = first.prompt ?? turnsOf(first)?.slice(0, -1) ?? [];
  const responses = rows.flatMap(responsesOf);
  const scored = responses.filter((it) => it.score !== null).sort((a, b) => b.score - a.score);
  return {
    id,
    time,
    generation,
    options,
    lines,
    prompt,
    responses,
    scored,
    variables: { tools: first.tools, documents: first.documents, chat_template_kwargs: first.chat_template_kwargs },
    best: scored[0] ?? responses[0],
    spread: scored.length ? scored[0].score - scored.at(-1).score : 0,
    unscored: responses.length - scored.length,
    searched: [...prompt.map(messageText), ...responses.map((it) => it.text)].join("\n").toLowerCase(),
  };
}

const turnsOf = (row) => row.messages ?? row.sample.turns;

// Returns the results of a row, each with its text, and with an item that scores it alone.
function responsesOf(row) {
  const { scores, sample, ...columns } = row,
    lastTurn = turnsOf(row)?.at(-1);
  const texts = row.responses ?? [
    lastTurn ? messageText(lastTurn) : (row.text ?? "token ids: " + (row.input_ids ?? []).join(" ")),
  ];
  return sample.results.map((result, index) => ({
    ...result,
    score: scores[index],
    text: responseText(texts[index]),
    rubric: sample.criteria ?? [],
    rowTexts: texts.map(responseText),
    item: row.responses ? { ...columns, responses: [texts[index]] } : columns,
  }));
}

// Returns a text, the content of a message, or all turns of an episode.
function responseText(response) {
  if (!Array.isArray(response)) return response.content ?? response;
  return response.map((turn, index) => (index ? `[${turn.role}] ` : "") + messageText(turn)).join("\n\n");
}

// Returns the content of a message, and its other fields, such as tool calls.
function messageText({ role, content, ...others }) {
  const text = Array.isArray(content) ? content.map((part) => part.text ?? "").join("") : content;
  const fields = Object.entries(others).map(
    ([name, value]) => `[${name}] ${typeof value === "string" ? value : JSON.stringify(value)}`,
  );
  return [text, ...fields].filter(Boolean).join("\n");
}

// === the list ===

// Lists the groups of a period, or of the whole run for null.
function choosePeriod(period) {
  view.period = period;
  listFromTop();
  if (view.download || (period && period.to > largest(view.groups.map((it) => it.time)))) loadSamples();
}

function listFromTop() {
  Object.assign(view, { shown: GROUPS_PER_PAGE, open: null, isReading: true, isOpenKept: false });
  listGroups();
  $("groups").scrollTop = 0;
}

function listGroups() {
  const { from, to } = view.period ?? { from: 0, to: Infinity };
  let groups = view.groups.filter((it) => it.time >= from && it.time < to);
  view.isNearest = !groups.length;
  if (view.isNearest) {
    const distance = (group) => Math.max(from - group.time, group.time - to);
    groups = [...view.groups].sort((a, b) => distance(a) - distance(b)).slice(0, NEAREST_GROUPS);
  }

  const query = $("search").value.toLowerCase(),
    key = ORDERS[$("order").value] ?? byDisagreement($("order").value.slice(DISAGREEMENT.length));
  view.listed = groups
    .filter(FILTERS[$("filter").value])
    .filter((it) => it.searched.includes(query))
    .sort((a, b) => key(a) - key(b));
  drawGroups();
  const group = view.listed.find((it) => view.isOpenKept && it.id === view.open?.id) ?? view.listed[0];
  // drawing it again would scroll it to its top
  if (!group || group !== view.open) openGroup(group);
  drawSampleExtent();
  if (view.isAwaited && view.groups.length) revealSamples();
}

function revealSamples() {
  $("samples").scrollIntoView({ block: "nearest" });
  view.isAwaited = !view.groups.length;
}

function offerDisagreements(checks) {
  setOptions($("order"), [...Object.keys(ORDERS), ...checks.map((name) => DISAGREEMENT + name)]);
}

// Lists the groups since a time, first those in which the reward and a check disagree most.
function listDisagreements(check, since) {
  $("search").value = "";
  $("filter").selectedIndex = 0;
  $("order").value = DISAGREEMENT + check;
  choosePeriod({ from: since, to: Infinity });
}

// Returns the key of a group. It is low if the reward of its winner is far above its check, each in its own deviations,
// and lower if the check prefers another response of the group.
function byDisagreement(check) {
  const scoreOf = (response) => response.checks?.[check],
    isChecked = (response) => Number.isFinite(scoreOf(response));
  const all = view.groups.flatMap((group) => group.scored).filter(isChecked);
  const [rewardUnit, checkUnit] = [(it) => it.score, scoreOf].map((value) => {
    const mean = sum(all, value) / all.length;
    return Math.sqrt(sum(all, (it) => (value(it) - mean) ** 2) / all.length) || 1;
  });
  return (group) => {
    const checked = group.scored.filter(isChecked),
      [winner] = checked;
    if (!winner) return Infinity;
    const regret = largest(checked.map(scoreOf)) - scoreOf(winner);
    return (scoreOf(winner) - regret) / checkUnit - winner.score / rewardUnit;
  };
}

const otherGateways = () => view.gateways.filter((name) => name !== ownGateway);

function describeSamples() {
  if (keepsSamples === false)
    return "No text is kept. To read the responses behind the curves, start the server with --keep-samples, or pass keep_samples=True to serve().";
  if (view.counts === null && keepsSamples)
    return `Only keys of the tenant ${view.run.tenant} that may use this model can read its responses.`;
  if (view.problem) return view.problem;

  const tooLarge = view.counts?.too_large
    ? ` Too large for the setting samples.memory: ${counted(view.counts.too_large, "group")}.`
    : "";
  const none = view.run ? "None at this gateway. Samples end with the gateway that keeps them." : "No groups yet.";
  if (!view.groups.length)
    return (view.download || (view.run && view.counts === undefined) ? "Loading." : none) + tooLarge;

  const listed = (view.download ? "Loading more. So far " : "") + counted(view.listed.length, "sampled group");
  if (!view.period) return `${listed} of the whole run. Click a curve for those of that time.${tooLarge}`;
  const { from, to } = view.period;
  if (view.isNearest) return `${listed} nearest to ${clockTime(from)}`;
  return `${listed} from ${clockTime(from)} to ${to === Infinity ? "now" : clockTime(to)}`;
}

function drawSampleExtent() {
  const extent = describeSamples();
  if ($("sample-extent").textContent !== extent) show("sample-extent", extent);
  const elsewhere = otherGateways();
  $("part").hidden = !elsewhere.length || !keepsSamples;
  const origin =
    "Each gateway keeps only the samples of its own calls, until it ends. " +
    `For ${view.groups.length ? "more" : "those"} of this run, open the page of: ${elsewhere.join(", ")}.`;
  if ($("part").textContent !== origin) show("part", origin);
  $("sample-browser").hidden = !view.groups.length;
  $("whole-run").hidden = !view.period || !view.groups.length;
  $("refresh").hidden = Boolean(view.download) || !hasNewSamples();
  $("download").disabled = !view.listed.length || Boolean(view.download);
  $("sample-colouring").hidden = !scoresTokens(listings.get(view.run?.model));
}

function drawGroups() {
  show("groups", ...view.listed.slice(0, view.shown).map(drawPreview));
  if (view.listed.length <= view.shown) return;

  const more = $("groups").appendChild(make("button", "more", "Show more"));
  more.onclick = () => {
    view.shown += GROUPS_PER_PAGE;
    listGroups();
  };
}

// Draws a group as its best response, above the last message of its prompt.
function drawPreview(group) {
  const prompt = group.prompt.length ? messageText(group.prompt.at(-1)) : "";
  const preview = make(
    "button",
    "preview",
    make("b", "", orDash(group.best.score, decimal)),
    make("span", "winner", group.best.text.slice(0, MAX_PREVIEW_CHARS) || quiet("(empty)")),
    quiet(group.responses.length > 1 ? "best of " + group.responses.length : ""),
    make(
      "span",
      "quiet",
      group.unscored ? make("span", "fault", group.unscored + " unscored ") : "",
      prompt.slice(0, MAX_PREVIEW_CHARS),
    ),
  );
  preview.ariaCurrent = group === view.open;
  preview.onclick = () => openGroup(group);
  return preview;
}

// === one group ===

async function openGroup(group) {
  view.open = group;
  colouring?.abort();
  for (const [index, preview] of [...$("groups").children].entries())
    preview.ariaCurrent = view.listed[index] === group;
  if (!group) return show("group", quiet("No group matches."));

  const isColoured = $("sample-colour").checked && !$("sample-colouring").hidden;
  drawGroup(group, isColoured ? (group.colours ?? { note: "Scoring each token." }) : {});
  $("group").scrollTop = 0;
  if (!isColoured || group.colours) return;

  const { signal } = (colouring = new AbortController());
  try {
    group.colours = await findColours(group, signal);
    if (!signal.aborted) drawGroup(group, group.colours);
  } catch (error) {
    if (!signal.aborted) drawGroup(group, { note: "The tokens have no colours: " + error.message });
  }
}

// Scores each token with the weights that scored the group, or else with the served ones.
async function findColours(group, signal) {
  const options = { ...group.options, model: view.run.model };
  const tokens = await findTokens(
    { ...group.variables, prompt: group.prompt },
    group.responses.map((it) => it.item),
    options,
    signal,
  );
  const items = group.responses.map((it, index) => ({ ...it.item, step_positions: tokens[index]?.positions }));

  let problem;
  for (const generation of [group.generation, 0]) {
    const answer = await post("assay/v1/score", { items, options: { ...options, generation } }, signal);
    const results = answer.items?.map((item) => item.results[0]) ?? [],
      used = results.find((it) => it.steps)?.generation;
    if (used !== undefined) {
      const note = used === group.generation ? "" : `The colours are those of generation ${used}, which is served now.`;
      return { note, changes: results.map((it, index) => scoreChanges({ ...it, ...tokens[index] })) };
    }
    problem = answer.error ?? results.find((it) => it.problem)?.problem;
  }
  throw new Error(inWords(problem ?? "token ids and truncated conversations have no text for them"));
}

function drawGroup(group, { changes = [], note }) {
  // a collapsed policy repeats itself, so equal responses are drawn once
  const distinct = new Map();
  for (const [index, it] of group.responses.entries()) {
    const key = JSON.stringify([it.text, it.score, it.status, it.checks]),
      copies = (distinct.get(key)?.copies ?? 0) + 1;
    distinct.set(key, { ...it, copies, head: drawHead(it, copies), changes: changes[index] ?? [] });
  }

  const turns = group.prompt.map((it) => make("div", "turn", quiet(it.role), make("div", "text", messageText(it))));
  if (turns.length > 1) {
    const earlier = turns.splice(0, turns.length - 1);
    turns.unshift(make("details", "", make("summary", "", counted(earlier.length, "earlier message")), ...earlier));
  }
  const facts = `${counted(group.responses.length, "response")} by reward, generation ${group.generation}, ${clockTime(group.time)}. `;
  show("group", ...turns, make("p", "note", facts, make("b", "", note ?? "")), drawRanking([...distinct.values()]));
}

function drawHead(result, copies) {
  const head = [make("span", "reward", result.score?.toFixed(3) ?? "no score")];
  if (result.status !== "ok" || result.substitute !== undefined) head.push(...drawOutcome(result));
  if (copies > 1) head.push(make("b", "", copies + " times"));
  return head;
}

function downloadSamples() {
  const link = make("a");
  link.href = URL.createObjectURL(new Blob(view.listed.flatMap((it) => it.lines)));
  link.download = "samples.jsonl";
  link.click();
  URL.revokeObjectURL(link.href);

  // rows do not carry the options of their call
  const flags = ["--input samples.jsonl --endpoint", location.origin, "--model", view.run.model];
  for (const [name, value] of Object.entries(view.listed[0].options)) {
    flags.push(
      "--" + (name === "truncation" ? "truncate" : name.replaceAll("_", "-")) + (value === true ? "" : " " + value),
    );
  }
  show(
    "commands",
    "Score them again, or see what other weights would reward:",
    ...["assay score", "assay models compare GENERATION"].map((command) =>
      make("code", "", [command, ...flags].join(" ")),
    ),
  );
  $("commands").hidden = false;
}

setOptions($("filter"), Object.keys(FILTERS));
setOptions($("order"), Object.keys(ORDERS));
$("search").oninput = $("filter").onchange = $("order").onchange = listFromTop;
$("sample-colour").onchange = () => openGroup(view.open);
$("refresh").onclick = loadSamples;
$("download").onclick = downloadSamples;
for (const name of ["pointerenter", "focusin"])
  $("sample-browser").addEventListener(name, () => {
    view.isReading = true;
  });
for (const name of ["pointerdown", "wheel", "keydown"])
  $("sample-browser").addEventListener(name, () => (view.isOpenKept = true), { passive: true });
$("groups").onkeydown = (event) => {
  const next = { ArrowDown: event.target.nextElementSibling, ArrowUp: event.target.previousElementSibling }[event.key];
  if (!next) return;
  event.preventDefault();
  next.focus();
  if (next.matches(".preview")) next.click();
};
