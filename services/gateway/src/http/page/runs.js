// Follows the runs of all gateways: the chosen one, those that the user compares it with, and the warnings of checks.

const OTHER_RUN_COLOURS = ["#d9730d", "#1a9c84", "#c247a8", "#8a8f1e"];

let runs = []; // the rows of the usage that have a run
let drawnRuns = ""; // drawing them again would close their tooltips
let isPressed = false; // drawing now would swallow the click

const isChosen = (row) => row.model === view.run?.model && row.tenant === view.run.tenant && row.run_name === view.run.run;
const latestFirst = (rows) => [...rows].sort((a, b) => b.run.updated_at - a.run.updated_at);
const alarmsOf = (row) => row.run.checks.filter((it) => it.divergence);
const flaggedFirst = (rows) => [...rows].sort((a, b) => alarmsOf(b).length - alarmsOf(a).length); // a long list scrolls

async function followRuns(usage) {
  runs = usage.filter((it) => it.run);
  if (!runs.some(isChosen)) chooseRun(latestFirst(runs)[0]);
  const row = runs.find(isChosen);
  if (!row) return drawRuns(null, { points: [] });

  const response = await get("api/run", view.run), report = await response.json();
  if (!response.ok || !isChosen(row)) return;
  view.gateways = row.run.gateways;
  offerDisagreements(row.run.checks.map((it) => it.name));
  drawRuns(row, report);
  followSamples(report.samples);
}

function chooseRun(row) {
  view = newView(row ? { model: row.model, tenant: row.tenant, run: row.run_name } : null);
  $("commands").hidden = true;
  listGroups();
}

function drawRuns(row, report) {
  const state = JSON.stringify([view.run, runs, report, $("compare").checked]);
  if (state === drawnRuns || isPressed) return;
  drawnRuns = state;

  const total = sum(report.points, countResponses);
  const comparable = latestFirst(runs.filter((it) => !isChosen(it) && it.model === row.model && it.curve.length > 1)).slice(0, OTHER_RUN_COLOURS.length);
  const compared = $("compare").checked ? runs.filter((it) => comparable.includes(it)) : [];
  const others = compared.map((other, index) => ({ run: other, colour: OTHER_RUN_COLOURS[index], points: placePoints(other.curve, total).filter((it) => it.x <= 100) }));
  runPoints = placePoints(report.points, total);

  const focused = document.activeElement.dataset.focus;
  $("comparing").hidden = !comparable.length;
  show("runs", ...flaggedFirst(runs).map((it) => drawRunButton(it, others.find((other) => other.run === it)?.colour)));
  show("extent", total ? describeExtent(row.run, total) : "No scores yet. Curves appear with the first scores.");
  show("run-warnings", ...(row ? drawWarnings(row) : []));
  show("plots", ...(total ? [...listCurves(row.run).map((curve) => drawFigure(curve, others)), drawHistogram(report.histogram)] : []));
  markPeriod();
  [...document.querySelectorAll("[data-focus]")].find((it) => it.dataset.focus === focused)?.focus({ preventScroll: true });

  $("generations").hidden = !row?.generations.length;
  show("generations", drawGenerations(row?.generations.slice(-MAX_GENERATION_COLUMNS) ?? []));
}

function describeExtent({ spread, gateways }, total) {
  const facts = [`${counted(total, "response")} since ${clockTime(runPoints[0].time)}`];
  if (spread.scores) facts.push("mean " + decimal(spread.mean));
  if (gateways.length > 1) facts.push(`over ${gateways.length} gateways`);
  return facts.join(", ");
}

function drawRunButton(row, colour) {
  const name = `${row.model}, tenant ${row.tenant}` + (row.run_name && `, run ${row.run_name}`);
  const swatch = make("i"), button = make("button", "chip", swatch, name);
  if (alarmsOf(row).length && !isChosen(row)) button.append(make("span", "fault", "\u00a0may be hacked"));
  swatch.style.background = isChosen(row) ? "var(--accent)" : colour ?? "var(--line)";
  button.ariaCurrent = isChosen(row);
  button.dataset.focus = name;
  button.onclick = () => { chooseRun(row); markPeriod(); followRuns(runs); };
  return button;
}

function drawWarnings(row) {
  const alarms = alarmsOf(row), { warning_details, unreachable_gateways } = row.run;
  const others = warning_details.filter((it) => it.kind !== "divergence").map((it) => it.message);
  const notes = [...others, ...unreachable_gateways.map((name) => `${name} is unreachable, so its last scores may be missing.`)];
  const undecided = row.run.checks.filter((it) => it.has_too_few_groups)
    .map(({ name }) => make("p", "", `The check \u201c${name}\u201d has differed within too few groups to show a hack.`));
  return [...alarms.map(drawAlarm), ...notes.map((note) => make("p", "wait", note)), ...undecided];
}

function drawAlarm({ name, divergence: { since, check_before, check_after, slope_before, slope_after } }) {
  const button = make("button", "", "Show where they disagree most");
  button.dataset.focus = "alarm of " + name;
  button.onclick = () => {
    listDisagreements(name, since);
    markPeriod();
    $("samples").scrollIntoView({ block: "nearest" });
  };
  const facts = ` Since ${clockTime(since)} the check \u201c${name}\u201d has fallen from ${decimal(check_before)} to ${decimal(check_after)}. ` +
    `Within a group, one more point of the check earns an advantage of ${decimal(slope_after)} instead of ${decimal(slope_before)}.`;
  return make("p", "bad", make("span", "", make("b", "", "The reward may be hacked."), facts), button);
}

$("compare").onchange = () => followRuns(runs);
document.onpointerdown = (event) => { isPressed = event.button === 0 && event.target.closest("#plots, #runs, #run-warnings") !== null; };
document.onpointerup = document.onpointercancel = () => { isPressed = false; };
