// Follows the runs of all gateways: the chosen one, those that the user compares it with, and the warnings of checks.

// A run keeps its colour while it is shown. A single run has the first.
const RUN_COLOURS = ["var(--accent)", "#d9730d", "#1a9c84", "#c247a8", "#8a8f1e", "#2a9fd6", "#a0714f", "#7d8590"];
// Number of runs from which the list can be searched.
const MIN_SEARCHED_RUNS = 9;
const CURVE_TIMEOUT_MS = 60000;
// Time for which the drawing waits for the curves of a run. Then it goes on without them.
const MAX_CURVE_WAIT_MS = 1500;
// The chosen run's samples and gateways can change without its status.
const REPORT_MAX_AGE_MS = 10000;

let curveLoads = new Map(); // by the key of a shown run: its `report`, and the `status` that this was fetched for
let drawnRuns = ""; // drawing them again would close their tooltips
let isPressed = false; // drawing now would swallow the click

const idOf = (row) => ({ model: row.model, tenant: row.tenant, run: row.run_name, pin: row.run_pin ?? "" });
const keyOf = (id) => JSON.stringify([id.model, id.tenant, id.run, id.pin]);
const rowOf = (id) => runs.find((row) => givenFields(id).every((field) => idOf(row)[field] === id[field]));
const colourOf = (row) => curveLoads.get(keyOf(idOf(row)))?.colour;
const alarmsOf = (row) => row.run.checks.filter((it) => it.divergence);

// Returns a function that names a run by what differs between these runs. A single run has its whole name.
function labeller(rows) {
  const differs = (field) => rows.length === 1 || rows.some((row) => row[field] !== rows[0][field]);
  const [hasModel, hasTenant, hasName] = ["model", "tenant", "run_name"].map(differs);
  return (row) => {
    const owner = [hasModel && "reward " + row.model, hasTenant && "tenant " + row.tenant].filter(Boolean);
    const pin = row.run_pin && "pinned to " + row.run_pin;
    return [hasName && row.run_name, ...owner, pin].filter(Boolean).join(", ") || "(no name)";
  };
}

// === loading ===

function followRuns(usage = runs) {
  runs = usage.filter((it) => it.run);
  // the URL of a form has no place for runs
  if (readAddress().view !== "runs") return;
  if (runs.length && !readAddress().runs.length) {
    const [latest] = [...runs].sort((a, b) => b.run.updated_at - a.run.updated_at);
    replaceAddress({ runs: [idOf(latest)] });
  }

  const wanted = readAddress().runs.slice(0, RUN_COLOURS.length),
    rows = wanted.map(rowOf).filter(Boolean),
    [chosen] = rows;
  if (JSON.stringify(view.run) !== JSON.stringify(chosen ? idOf(chosen) : null)) chooseRun(chosen);

  const keys = rows.map((row) => keyOf(idOf(row)));
  curveLoads = new Map(keys.map((key) => [key, curveLoads.get(key) ?? { startedAt: performance.now() }]));
  const loads = keys.map((key) => curveLoads.get(key));
  if (loads.length === 1) loads[0].colour = RUN_COLOURS[0];
  for (const load of loads) load.colour ??= RUN_COLOURS.find((colour) => loads.every((it) => it.colour !== colour));
  rows.forEach((row, index) => fetchReport(row, loads[index], index === 0));
  if (loads.some((it) => !it.report && performance.now() - it.startedAt < MAX_CURVE_WAIT_MS)) return;

  drawRuns(
    rows,
    loads.map((it) => it.report),
    wanted.filter((id) => !rowOf(id)),
  );
  if (!chosen) return;
  offerDisagreements(chosen.run.checks.map((it) => it.name));
  view.gateways = loads[0].report?.live_gateways ?? [];
  followSamples(loads[0].report?.samples);
}

// Fetches the curves of a run if they are out of date, and draws them. After a failure, the next status tries again.
async function fetchReport(row, load, isChosen) {
  const status = JSON.stringify(row.run),
    isDue = isChosen && performance.now() - load.fetchedAt > REPORT_MAX_AGE_MS;
  if (load.isPending || (load.status === status && !isDue)) return;

  load.isPending = true;
  const report = await get("api/run", queryOf(idOf(row)), AbortSignal.timeout(CURVE_TIMEOUT_MS))
    .then((response) => response.ok && response.json())
    .catch(() => null);
  load.isPending = false;
  if (!report) return;
  Object.assign(load, { report, status, fetchedAt: performance.now() });
  followRuns();
}

function chooseRun(row) {
  view.download?.abort();
  view = newView(row ? idOf(row) : null);
  $("commands").hidden = true;
  listGroups();
}

// Makes one of the compared runs the chosen one.
function bringToFront(run) {
  const others = readAddress().runs.filter((id) => rowOf(id) !== rowOf(run));
  replaceAddress({ runs: [run, ...others] });
  followRuns();
}

// === the shown runs ===

// Draws these rows with the reports that have arrived. `unknown` are the runs of the URL that the gateway does not list.
function drawRuns(rows, rowReports, unknown) {
  const state = JSON.stringify([location.hash, $("run-search").value, runs, rowReports]);
  if (state === drawnRuns || isPressed) return;
  drawnRuns = state;

  const [chosen] = rows,
    label = labeller(rows),
    { smoothing } = readAddress();
  const total = Math.max(0, ...rowReports.map((report) => sum(report?.points ?? [], countResponses)));
  const shown = rows.map((row, index) => ({
    id: idOf(row),
    status: row.run,
    label: label(row),
    colour: colourOf(row),
    isLoading: !rowReports[index],
    points: placePoints(rowReports[index]?.points ?? [], total),
  }));
  runPoints = shown[0]?.points ?? [];

  const focused = document.activeElement.dataset.focus;
  drawRunList(rows);
  show("run-title", ...(rows.length > 1 ? shown.map(drawLegend) : [shown[0]?.label ?? "Rewards over the run"]));
  show("extent", describeExtent(shown));
  show(
    "run-warnings",
    ...unknown.map(drawUnknownRun),
    ...(chosen ? drawWarnings(chosen, shown[0].label) : []),
    ...drawComparedWarnings(shown.slice(1)),
  );
  const figures = total
    ? listCurves(shown).map((curve) => drawFigure(curve, shown, total, smoothing / 100, bringToFront))
    : [];
  if (total && rows.length === 1) figures.push(drawHistogram(rowReports[0].histogram, chosen.run.updated_at));
  show("plots", ...figures);
  $("smoothing").hidden = !total;
  $("smooth").value = smoothing;
  markPeriod();
  [...document.querySelectorAll("[data-focus]")]
    .find((it) => it.dataset.focus === focused)
    ?.focus({ preventScroll: true });

  const ofRun = rows.length > 1 ? " of " + shown[0].label : "";
  show("samples-title", "Responses" + ofRun);
  $("generations").hidden = !chosen?.generations.length;
  show("generations", drawGenerations(chosen?.generations.slice(-MAX_GENERATION_COLUMNS) ?? [], ofRun));
}

const drawLegend = ({ label, colour, isLoading }) =>
  make("span", "legend", swatch(colour), label, isLoading ? quiet("(loading)") : "");

function describeExtent(shown) {
  if (shown.length > 1) return "";
  if (shown[0]?.isLoading) return "Loading.";
  if (!runPoints.length) return runs.length ? "" : "No scores yet. Curves appear with the first scores.";

  const { spread, gateways } = shown[0].status;
  const facts = [`${counted(runPoints.at(-1).responsesAfter, "response")} since ${clockTime(runPoints[0].time)}`];
  if (spread.scores) facts.push("mean " + decimal(spread.mean));
  if (gateways.length > 1) facts.push(`over ${gateways.length} gateways`);
  return facts.join(", ");
}

// === the list of all runs ===

function drawRunList(shownRows) {
  const label = labeller(runs),
    query = $("run-search").value.toLowerCase();
  // a long list scrolls, so flagged runs come first
  const order = (a, b) =>
    alarmsOf(b).length - alarmsOf(a).length ||
    b.run.warning_details.length - a.run.warning_details.length ||
    label(a).localeCompare(label(b), "en", { numeric: true });
  const listed = runs.filter((row) => label(row).toLowerCase().includes(query)).sort(order);

  $("run-list").hidden = runs.length < 2 && shownRows.length === runs.length;
  $("run-search").hidden = runs.length < MIN_SEARCHED_RUNS && !query;
  show("run-count", counted(runs.length, "run"));
  show("runs", ...listed.map((row) => drawRunEntry(row, label(row), shownRows)));
}

// Draws a link that shows a run alone, and a box that adds it to the shown runs.
function drawRunEntry(row, label, shownRows) {
  // a later status may have replaced the rows
  const index = shownRows.findIndex((it) => keyOf(idOf(it)) === keyOf(idOf(row))),
    isShown = index >= 0;
  const box = Object.assign(make("input"), { type: "checkbox", checked: isShown, ariaLabel: "compare " + label });
  box.disabled = shownRows.length === (isShown ? 1 : RUN_COLOURS.length);
  box.style.accentColor = colourOf(row) ?? "";
  box.dataset.focus = "compare " + label;
  box.onchange = () => {
    // over a slow link, the URL has ticks that are not drawn yet
    const ticked = readAddress().runs.map(rowOf).filter(Boolean).map(idOf);
    const others = ticked.filter((id) => keyOf(id) !== keyOf(idOf(row)));
    location.hash = linkTo({ runs: box.checked ? [...others, idOf(row)].slice(0, RUN_COLOURS.length) : others });
    box.checked &&= others.length < RUN_COLOURS.length;
  };

  const link = Object.assign(make("a", "", label), { href: linkTo({ runs: [idOf(row)] }), ariaCurrent: index === 0 });
  link.dataset.focus = "run " + label;
  return make("div", "run", box, link, drawRunState(row));
}

// A hacked run often has the highest mean, so a warning takes its place.
function drawRunState(row) {
  const { spread, warning_details } = row.run;
  if (alarmsOf(row).length) return make("span", "tag bad", "may be hacked");
  if (warning_details.length)
    return Object.assign(make("span", "tag wait", "warning"), { title: warning_details[0].message });
  if (row.run.unscored && !spread.scores) return make("span", "tag wait", "no scores");
  return quiet(spread.scores ? "mean " + decimal(spread.mean) : DASH);
}

// === warnings ===

function drawUnknownRun(id) {
  const name = givenFields(id)
    .filter((field) => field !== "pin" || id.pin)
    .map((field) => `${field} \u201c${id[field]}\u201d`)
    .join(", ");
  return make("p", "wait", `The gateway has no run that this key may see with ${name}.`);
}

// The hacks of all compared runs share one line, so that the curves stay on the screen.
function drawComparedWarnings(compared) {
  const buttons = compared.flatMap(({ id, label, status }) => {
    const check = status.checks.find((it) => it.divergence);
    return check ? [drawSamplesButton(check, id, label)] : [];
  });
  const notes = compared.flatMap(({ label, status }) =>
    status.warning_details
      .filter((it) => it.kind !== "divergence")
      .map((it) => make("p", "wait", `${label}: ${it.message}`)),
  );
  const text = "The reward may be hacked in these runs. Show where it disagrees most with its check:";
  return buttons.length ? [make("p", "bad", text, make("span", "buttons", ...buttons)), ...notes] : notes;
}

function drawWarnings(row, label) {
  const alarms = alarmsOf(row),
    { warning_details, unreachable_gateways } = row.run;
  const others = warning_details.filter((it) => it.kind !== "divergence");
  const drawNote = (text, ...buttons) => make("p", "wait", `${label}: ${text}`, ...buttons);
  const fallenChecksOf = ({ kind, subject }) =>
    row.run.checks.filter((it) => kind === "falling_check" && subject === `${row.model}.${it.name}`);
  const undecided = row.run.checks
    .filter((it) => it.has_too_few_groups)
    .map(({ name }) =>
      make("p", "", `${label}: the check \u201c${name}\u201d has differed within too few groups to show a hack.`),
    );
  return [
    ...alarms.map((it) => drawAlarm(it, label)),
    ...others.map((it) => drawNote(it.message, ...fallenChecksOf(it).map((check) => drawSamplesButton(check)))),
    ...unreachable_gateways.map((name) => drawNote(`${name} became unreachable, so its last scores may be missing.`)),
    ...undecided,
  ];
}

function drawSamplesButton(check, run, text = "Show where they disagree most") {
  const button = make("button", "", text);
  button.dataset.focus = `alarm of ${check.name}: ${text}`;
  button.onclick = () => {
    if (run) bringToFront(run);
    listDisagreements(check.name, onsetOf(check));
    markPeriod();
    revealSamples();
  };
  return button;
}

function drawAlarm(check, label) {
  const { since, check_before, check_after, slope_before, slope_after } = check.divergence;
  const button = drawSamplesButton(check);
  const facts =
    ` Since ${clockTime(since)} the check \u201c${check.name}\u201d has fallen from ${decimal(check_before)} to ${decimal(check_after)}. ` +
    `Within a group, one more point of the check earns an advantage of ${decimal(slope_after)} instead of ${decimal(slope_before)}.`;
  return make("p", "bad", make("span", "", make("b", "", `${label}: the reward may be hacked.`), facts), button);
}

const refreshRuns = () => followRuns();

addEventListener("hashchange", refreshRuns);
$("run-search").oninput = refreshRuns;
$("smooth").oninput = () => {
  replaceAddress({ smoothing: Number($("smooth").value) });
  refreshRuns();
};
document.onpointerdown = (event) => {
  isPressed = event.button === 0 && event.target.closest("#plots, #runs, #run-warnings") !== null;
};
document.onpointerup = document.onpointercancel = () => {
  isPressed = false;
};
