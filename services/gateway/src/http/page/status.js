// Follows the status of the gateway: load, models, replicas, queues, budgets and changes of weights.

const EVERY = 1000,
  SMOOTH = 5.5,
  SPAN = 180,
  MOST_RANKS = 64; // EVERY in ms, SMOOTH and SPAN in s
// In a larger fleet, a replica that is in order gets one line.
const MAX_DETAILED_REPLICAS = 6;
let readings = []; // of the last seconds
let rates = []; // of the last minutes
let modelNames = []; // of the weights: a reward of several models has no versions
let listedFor = ""; // the weights that were served when the models were listed
let heard = null; // when the gateway last answered

async function look() {
  try {
    const response = await get("api/status");
    const closed = response.status === 401;
    // nothing that a revoked key has loaded may stay
    if (closed && heard) return location.reload();
    $("door").hidden = !closed;
    if (closed) throw new Error((await response.json()).error);
    if (!response.ok) throw new Error("it answers with HTTP status " + response.status);
    const status = await response.json();
    await followModels(status);
    draw(status);
    followRuns([...status.usage, ...status.named_runs]);
    heard = Date.now() / 1000;
    reachable(null);
  } catch (error) {
    const isLate = error.name === "TimeoutError";
    // on a slow link, the status can wait behind a download
    if (!isLate || performance.now() - downloadedAt > STATUS_TIMEOUT_MS) {
      listings = new Map(); // the gateway may come back with other models
      reachable(isLate ? "it does not answer" : error.message);
    }
  }
  setTimeout(look, EVERY);
}

// Lists the models again after a promotion.
async function followModels(status) {
  const served = JSON.stringify([status.rewards, status.models.map((it) => it.generation)]);
  if (served === listedFor && status.models.every((it) => listings.has(it.name))) return;
  await listModels();
  listedFor = served;
}

function reachable(problem) {
  document.body.classList.toggle("stale", problem !== null);
  $("alarm").hidden = problem === null;
  if (problem === null) return;
  drawHeadline("bad", $("door").hidden ? "not reached" : "needs a key");
  const since = heard ? ". What is shown is of " + clockTime(heard) + "." : ".";
  $("alarm").textContent =
    ($("door").hidden ? "The gateway cannot be reached: " : "The gateway is closed: ") + problem + since;
}

function draw(status) {
  document.title = status.gateway + " \u00b7 Assay";
  $("gateway").textContent = status.gateway;
  $("forget-key").hidden = !sessionStorage.getItem(KEY);
  showIfChanged("forget-key", "Forget the key" + (status.tenant ? " of " + status.tenant : ""));
  drawHealth(status);
  measure(status);
  modelNames = status.models.map((it) => it.name);
  show("rewards", ...status.rewards.flatMap(drawDigests));
  show("models", ...status.models.map(drawModel));
  drawReplicas(status);
  drawGatewayList(status);
  drawQueue(status.models);
  showRows("balances", status.budgets.map(drawBudget));
  $("budgets").hidden = !status.budgets.length;
}

function measure(status) {
  const { models, gateway, usage, tenant } = status;
  const now = {
    at: performance.now() / 1000,
    gateway,
    tokens: sum(models, (it) => it.scored_tokens),
    scores: sum(models, (it) => it.scores),
  };
  const last = readings.at(-1);
  // a counter that decreases belongs to another process
  if (last && (last.gateway !== gateway || last.tokens > now.tokens)) [readings, rates] = [[], []];
  // a step answers many conversations at once, so rates are measured over a few seconds
  readings = [...readings.filter((it) => it.at >= now.at - SMOOTH || it === last), now];
  const first = readings[0],
    seconds = Math.max(now.at - first.at, 0.001);
  const scores = (now.scores - first.scores) / seconds;
  if (readings.length > 1) rates.push({ at: now.at, rate: (now.tokens - first.tokens) / seconds });
  rates = rates.filter((it) => it.at >= now.at - SPAN);
  $("rate").textContent = rates.length ? count(rates.at(-1).rate) : "\u2013";
  drawCurve(now.at);
  show("load-title", `Load of ${tenant ? "tenant " + tenant : "all tenants"} at this gateway, since its start`);
  const queues = models.flatMap((it) => it.waiting);
  show(
    "totals",
    entry("scores a second", scores < 10 ? scores.toFixed(1) : count(scores)),
    entry("scores computed", count(now.scores)),
    entry("tokens computed", count(sum(usage, (it) => it.computed_tokens))),
    entry("tokens reused", count(sum(usage, (it) => it.reused_tokens))),
    entry("tokens that wait", count(sum(queues, (it) => it.tokens))),
  );
  // these are not counted by tenant
  if (tenant) return;
  $("totals").append(
    entry("conversations in progress", count(sum(models, (it) => it.conversations))),
    entry("tokens at replicas", count(sum(models, (it) => it.sent_tokens))),
    entry("retried on another replica", count(sum(models, (it) => it.retried))),
  );
}

function drawCurve(now) {
  const peak = Math.max(1, ...rates.map((it) => it.rate));
  const points = rates.map((it) => (SPAN - now + it.at).toFixed(1) + " " + (38 - (36 * it.rate) / peak).toFixed(1));
  const curve = points.length ? "M" + points.join("L") : "";
  $("curve").setAttribute("d", curve);
  $("area").setAttribute("d", curve && curve + "L180 40L" + points[0].split(" ")[0] + " 40Z");
  $("peak").textContent = rates.length ? "peak " + count(Math.max(...rates.map((it) => it.rate))) : "";
}

// The list of models describes what this key gets, and the status what is promoted.
function drawDigests({ name, digest }) {
  const served = entry(name, make("code", "", digest || "none yet")),
    listing = listings.get(name);
  if (!digest || !listing?.generation || !listing.reward || listing.reward.digest === digest) return [served];
  return [
    served,
    entry(`${name} for this key: generation ${listing.generation}`, make("code", "", listing.reward.digest)),
  ];
}

function drawModel(model) {
  const ownGeneration = listings.get(model.name)?.generation;
  const fingerprint = make("code", "", model.fingerprint ? model.fingerprint.slice(0, 12) : "none yet");
  fingerprint.title = model.fingerprint;
  const facts = make(
    "dl",
    "",
    entry("generation", model.generation || "none yet"),
    ...(ownGeneration && ownGeneration !== model.generation ? [entry("generation for this key", ownGeneration)] : []),
    entry("fingerprint", fingerprint),
    entry("dtype", model.dtype || "not known"),
    entry("replicas ready", model.replicas_ready),
    entry("replicas on standby", model.replicas_standby),
    entry("token limit", count(model.max_accepted_length)),
  );
  return make("div", "replica", make("p", "", make("span", "name", model.name)), facts);
}

function drawReplicas({ replicas, models }) {
  const isInOrder = (it) =>
    ["ready", "standby"].includes(it.state) &&
    !it.slowdown &&
    !it.is_idle &&
    !it.duplicates.length &&
    (it.known_answers?.verdict ?? "passed") === "passed" &&
    (it.state === "standby" || !it.reason);
  const byName = replicas.toSorted((a, b) => a.name.localeCompare(b.name, "en", { numeric: true }));
  const troubled = byName.filter((it) => !isInOrder(it)),
    others = byName.filter(isInOrder);
  const isLarge = replicas.length > MAX_DETAILED_REPLICAS;
  const none = models.some((it) => it.is_asleep) ? "replicas are not listed while they sleep" : "none is there";

  showIfChanged(
    "replicas",
    ...(replicas.length ? [...troubled, ...(isLarge ? [] : others)].map(drawReplica) : [quiet(none)]),
  );
  showIfChanged("fleet", ...(isLarge ? others.map(drawReplicaLine) : []));
}

function drawReplicaLine({ name, state, model, address, tokens_per_second }) {
  const line = make(
    "div",
    "",
    tag(state),
    make("span", "", name),
    quiet(tokens_per_second ? count(tokens_per_second) + " tokens/s" : ""),
  );
  line.title = `${model} at ${address}`;
  return line;
}

function drawReplica(replica) {
  const ranks = new Map(replica.ranks.map((it) => [it.rank, it.progress]));
  for (let rank = 0; rank < Math.min(replica.world_size, MOST_RANKS); rank++)
    if (!ranks.has(rank)) ranks.set(rank, "missing");
  const tags = [...ranks]
    .sort((a, b) => a[0] - b[0])
    // a rank's record says "serving" also on standby, and after its death until its lease ends
    .map(([rank, progress]) => [rank, progress === "serving" && replica.state !== "ready" ? replica.state : progress])
    .map(([rank, progress]) => tag(progress, "rank " + rank + " " + progress));
  const first = make(
    "p",
    "",
    make("span", "name", replica.name),
    tag(replica.state),
    quiet(replica.kind === "engine" ? "engine" : replica.epoch ? "epoch " + replica.epoch : ""),
    quiet(replica.model),
    quiet(replica.address === replica.name ? "" : replica.address),
  );
  if (replica.tokens_per_second) first.append(quiet(count(replica.tokens_per_second) + " tokens a second when busy"));
  if (replica.known_answers) first.append(drawKnownAnswers(replica.known_answers));
  if (replica.slowdown) first.append(make("span", "tag bad", replica.slowdown + " times slower than others"));
  const box = make("div", "replica", first, make("p", "", ...tags));
  if (replica.reason) box.append(make("div", COLOURS[replica.state] === "bad" ? "why fault" : "why", replica.reason));
  for (const address of replica.duplicates)
    box.append(make("div", "why fault", "the worker at " + address + " has the same name, and is idle"));
  return box;
}

function drawGatewayList({ gateway, other_gateways, vanished_gateways }) {
  const drawLine = (name, state, note) =>
    make("div", "replica", make("p", "", make("span", "name", name), state, quiet(note)));
  showIfChanged(
    "gateways",
    ...vanished_gateways.map((name) =>
      drawLine(name, make("span", "tag wait", "vanished"), "It has ended without a shutdown, or has lost etcd."),
    ),
    drawLine(ownGateway || gateway, tag("serving"), "this page"),
    ...other_gateways.map((name) => drawLine(name, tag("ok", "registered"), "")),
  );
}

function drawKnownAnswers({ origin, verdict, error }) {
  // JSON has null for an infinite error
  const text = `error on known answers: ${error?.toFixed(3) ?? "infinite"} (${origin}: ${verdict})`;
  return verdict === "passed" ? quiet(text) : make("span", "tag bad", text);
}

function drawQueue(models) {
  const rows = models.flatMap((model) =>
    model.waiting.map((it) =>
      make(
        "tr",
        "",
        make("td", "name", it.tenant),
        make("td", "", model.name),
        make("td", "number", count(it.tokens)),
        make("td", "number", age(it.oldest_seconds)),
      ),
    ),
  );
  showRows("waiting", rows);
  $("queue").hidden = !rows.length;
  $("empty-queue").hidden = rows.length > 0;
}

function drawBudget(budget) {
  const spent = count(budget.spent) + (budget.written_off ? ` (${count(budget.written_off)} written off)` : "");
  const held = budget.held_by_absent ? ` (absent gateways hold ${count(budget.held_by_absent)} more)` : "";
  const remaining = count(budget.remaining) + held;
  const shortage = budget.remaining ? ", too few for a call" : ", exhausted";
  const left = budget.exhausted ? make("span", "tag bad", remaining + shortage) : remaining;
  const numbers = [count(budget.tokens) + " a " + budget.period, spent, left].map((it) => make("td", "number", it));
  return make(
    "tr",
    "",
    make("td", "name", budget.tenant),
    make("td", "", budget.key || "all keys"),
    ...numbers,
    make("td", "", clockTime(Date.parse(budget.renews_at) / 1000)),
  );
}

// === changes of weights, for those who may make them ===

const MOST_CHANGES = 10,
  CHANGES_EVERY = 5000;
const refusedModels = new Set(); // until there is another key

async function lookAtChanges() {
  try {
    const seen = new Map();
    for (const model of modelNames.filter((name) => !refusedModels.has(name))) {
      const response = await get("assay/v1/versions", { model });
      if ([401, 403].includes(response.status)) refusedModels.add(model);
      // adapters have the changes of their model
      if (response.ok) await response.json().then((it) => seen.set(it.model, it.changes));
    }
    const changes = [...seen].flatMap(([model, changes]) => changes.map((it) => ({ ...it, model })));
    // the changes come oldest first, and the sort keeps the order of those within one second
    showRows(
      "changes",
      changes
        .reverse()
        .sort((a, b) => b.time - a.time)
        .slice(0, MOST_CHANGES)
        .map(drawChange),
    );
    $("weights").hidden = !changes.length;
  } catch {} // the status tells that the gateway is not reached
  setTimeout(lookAtChanges, CHANGES_EVERY);
}

const drawChange = (it) =>
  make(
    "tr",
    "",
    make("td", "", clockTime(it.time)),
    make("td", "name", it.model),
    make("td", "", it.key || "none"),
    make("td", "", it.change),
  );

// === this gateway, and the usage of all ===

const GATEWAYS_INTERVAL_MS = 5000;

async function lookAtGateways() {
  try {
    const response = await get("api/gateways");
    if (response.ok) drawGateways(await response.json());
    const usage = await get("api/usage");
    if (usage.ok) drawUsage(await usage.json());
    // the pin of the key may have changed
    if (readAddress().view === "cluster") await listModels();
  } catch {} // the status tells that the gateway is not reached
  setTimeout(lookAtGateways, keepsSamples === null ? EVERY : GATEWAYS_INTERVAL_MS);
}

function drawGateways({ gateway, keeps_samples }) {
  ownGateway = gateway;
  keepsSamples = keeps_samples;
  drawSampleExtent();
}

function drawUsage({ month, usage, durable }) {
  const drawTotal = (it) =>
    make(
      "tr",
      "",
      make("td", "name", it.tenant),
      make("td", "", it.key || DASH),
      make("td", "", it.model),
      ...[it.scores, it.failed, it.tokens, it.computed_tokens, it.reused_tokens].map((number) =>
        make("td", "number", count(number)),
      ),
    );
  $("usage").hidden = !usage.length;
  show("month", `Usage in ${month} (UTC), ${durable ? "over all gateways" : "since this server started"}`);
  showRows("month-totals", usage.map(drawTotal));
}

$("door").onsubmit = (event) => {
  event.preventDefault();
  const key = $("key").value.trim();
  // the browser cannot send other characters in a header
  $("key-fault").hidden = /^[ -~]*$/.test(key);
  if (!$("key-fault").hidden) return;
  sessionStorage.setItem(KEY, key);
  refusedModels.clear();
  followLink();
};
$("forget-key").onclick = () => {
  sessionStorage.removeItem(KEY);
  replaceAddress({ runs: [] });
  location.reload();
};
look().then(lookAtChanges);
lookAtGateways();
