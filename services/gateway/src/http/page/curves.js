// The curves of the chosen run, over those that it is compared with. A click on one chooses the period of the samples.

const MAX_PROMOTION_LABELS = 4, MAX_GENERATION_COLUMNS = 4, MAX_CRITERION_CURVES = 16;
// A click chooses the points within this percentage of the axis.
const CLICK_RADIUS = 1.5;

// The figures that have a curve. `value` and `chance` read them from a point, and return null if they are undefined.
const SHARE = { format: percent, floor: 0, ceiling: 1 };
const MAIN_CURVES = [
  { name: "reward", value: (it) => (it.scores ? it.mean : null), format: decimal, hasBand: true, note: "Mean raw score, with one deviation to each side." },
  { name: "response length", value: (it) => it.mean_response_characters, format: count, floor: 0, note: "Mean number of characters." },
  { name: "repeated responses", value: (it) => it.repeated, ...SHARE, note: "Seen before. A healthy policy can repeat too." },
];
const GROUP_CURVES = [
  { name: "longest response wins", value: (it) => it.longest_wins, chance: (it) => it.longest_wins_by_chance, ...SHARE, note: "Within groups. Dotted: by chance." },
  { name: "groups without spread", value: (it) => it.without_spread, ...SHARE, note: "Equal scores, so GRPO learns nothing." },
  { name: "without a score", value: (it) => (it.unscored === undefined ? null : it.unscored / it.responses), format: (share) => (100 * share).toFixed(1) + "%", floor: 0, ceiling: 0.01, note: "Share of all responses." },
];
const MASS_CURVE = { name: "label mass", value: (it) => it.label_mass ?? null, format: decimal, floor: 0, ceiling: 1, note: "Where it is low, verdicts mean little." };

let runPoints = []; // those of the chosen run

// Returns the curves of the chosen run, whose status is `whole`. The checks stand beside the reward.
function listCurves(whole) {
  const [reward, ...others] = MAIN_CURVES, alarm = whole.checks.find((it) => it.divergence);
  const scoreOf = (kind, name) => (point) => (Object.hasOwn(point[kind] ?? {}, name) ? point[kind][name] : null);
  const checks = whole.checks.map(({ name, scores, divergence }) => ({
    name: "check: " + name, value: scoreOf("checks", name), format: decimal, since: divergence?.since,
    note: `Not trained on. Mean of ${counted(scores, "response")}.`,
  }));
  const parts = whole.parts.flatMap(({ name }) => {
    const score = { name: "part: " + name, value: scoreOf("parts", name), format: decimal, note: "Mean score, before its scale and weight." };
    const contribution = { name: "contribution: " + name, value: scoreOf("part_values", name), format: decimal, note: "Mean value in the reward, after its scale and weight." };
    const isScaled = runPoints.some((point) => (contribution.value(point) ?? score.value(point)) !== score.value(point));
    return isScaled ? [contribution, score] : [{ ...score, note: "Mean score, which is also its value in the reward." }];
  });
  return [{ ...reward, since: alarm?.divergence.since }, ...checks, ...parts, ...others, ...judgeCurves(), ...GROUP_CURVES];
}

// Returns the curves of the criteria that most points have, and of the label mass; none for a reward model.
function judgeCurves() {
  if (runPoints.every((it) => it.label_mass === null)) return [];

  const pointsByName = new Map();
  for (const name of runPoints.flatMap((it) => [...it.criteria.keys()])) pointsByName.set(name, (pointsByName.get(name) ?? 0) + 1);
  // a name that only one prompt has would be a single dot
  const recurring = [...pointsByName].filter(([, points]) => points > 1 || runPoints.length < 3);
  const names = recurring.sort((a, b) => b[1] - a[1]).slice(0, MAX_CRITERION_CURVES).map(([name]) => name).sort();
  const toCurve = (name) => ({ name, value: (it) => it.criteria.get(name) ?? null, format: decimal, note: "Mean verdict on this criterion." });
  return [...names.map(toCurve), MASS_CURVE];
}

// === figures ===

const countResponses = (point) => point.spread.scores + (point.unscored ?? 0);

// Places the points on an axis that counts responses, so that pauses of the trainer leave no gaps. `total` is at 100.
function placePoints(curve, total) {
  let responsesAfter = 0;
  return curve.map((point, index) => {
    const responses = countResponses(point), left = 100 * responsesAfter / total, width = 100 * responses / total;
    responsesAfter += responses;
    return {
      ...point, ...point.spread, responses, responsesAfter, left, width,
      x: left + width / 2,
      endTime: curve[index + 1]?.time ?? Infinity,
      criteria: new Map(Object.entries(point.criteria ?? {})),
      isPromotion: index > 0 && curve[index - 1].spread.generation !== point.spread.generation,
    };
  });
}

// Splits the points that have a value into lines. A line ends at a promotion.
function splitLines(points, value) {
  const lines = [[]];
  for (const point of points) {
    if (point.isPromotion) lines.push([]);
    if (value(point) !== null) lines.at(-1).push(point);
  }
  return lines.filter((line) => line.length);
}

function drawFigure(curve, others) {
  const { value, format } = curve, lines = splitLines(runPoints, value);
  const upper = (point) => value(point) + (curve.hasBand ? point.deviation : 0);
  const lower = (point) => value(point) - (curve.hasBand ? point.deviation : 0);
  const otherValues = others.flatMap((it) => it.points.map(value));
  const values = [curve.floor, curve.ceiling, ...lines.flat().flatMap((it) => [lower(it), upper(it)]), ...otherValues].filter(Number.isFinite);
  const low = smallest(values), high = largest(values);
  const y = (height) => (high > low ? 100 * (high - height) / (high - low) : 50);
  const trace = (line, height) => line.map((it) => it.x.toFixed(2) + " " + y(height(it)).toFixed(2)).join("L");
  const drawLine = (line, style = "") => shape("path", { class: line.length > 1 ? "line" : "dot", d: "M" + trace(line, value) + "h0", style });

  const shapes = [shape("rect", { class: "period", height: 100 })];
  for (const line of lines) {
    if (curve.hasBand) shapes.push(shape("path", { class: "band", d: "M" + trace(line, upper) + "L" + trace([...line].reverse(), lower) }));
    if (curve.chance) shapes.push(shape("path", { class: "chance", d: "M" + trace(line, curve.chance) }));
  }
  for (const { points, colour } of others) shapes.push(...splitLines(points, value).map((line) => drawLine(line, `stroke: ${colour}; opacity: .7`)));
  shapes.push(...lines.map((line) => drawLine(line)));
  for (const point of runPoints) {
    const tooltip = `${orDash(value(point), format)} in ${counted(point.responses, "response")} of generation ${point.generation}, from ${clockTime(point.time)}`;
    shapes.push(shape("rect", { x: point.left, width: point.width, height: 100 }, tooltip));
  }

  const along = ["0", count(runPoints.at(-1).responsesAfter) + (curve.hasBand ? " responses" : "")];
  const marks = [...drawPromotions(runPoints), ...drawOnset(curve.since)];
  const figure = drawPlot({ ...curve, ...latestFigure(lines.flat().at(-1), curve), shapes, up: values.length ? [format(high), format(low)] : [], along, marks });
  makeClickable(figure.querySelector(".plot"), curve.name);
  return figure;
}

// Returns the value of the last point that has one, and the period that it covers.
function latestFigure(point, { value, format }) {
  if (!point) return { latest: DASH, period: "" };
  return { latest: format(value(point)), period: point === runPoints.at(-1) ? "last " + counted(point.responses, "response") : "at " + clockTime(point.time) };
}

// Shades the part of the run since a check began to fall.
function drawOnset(since) {
  const first = runPoints.find((it) => it.endTime > since);
  if (!first) return [];
  const mark = make("div", "onset");
  mark.style.left = first.left + "%";
  return [mark];
}

function drawPromotions(points) {
  const promotions = points.filter((it) => it.isPromotion);
  return promotions.map((point) => {
    const label = promotions.length === 1 && point.left > 15 && point.left < 80 ? "generation " + point.generation : point.generation;
    const mark = make("div", "promotion", make("span", "", promotions.length <= MAX_PROMOTION_LABELS ? label : ""));
    mark.style.left = point.left + "%";
    return mark;
  });
}

function drawHistogram({ from, width, counts }) {
  const highest = Math.max(1, ...counts), barWidth = 100 / counts.length;
  const edge = (index) => (from + index * width).toFixed(Math.max(0, Math.ceil(-Math.log10(width))));
  const shapes = counts.map((scores, index) => {
    const height = 100 * scores / highest, tooltip = `${count(scores)} from ${edge(index)} to ${edge(index + 1)}`;
    return shape("rect", { class: "bin", x: (index + 0.05) * barWidth, y: 100 - height, width: 0.9 * barWidth, height }, tooltip);
  });
  const along = counts.length ? [edge(0), edge(counts.length)] : [], latest = count(sum(counts, (it) => it));
  return drawPlot({ name: "recent scores", note: "Of one generation.", latest, period: "last 10 to 20 min", shapes, up: [count(highest), 0], along, marks: [] });
}

// Frames shapes that fill a square of 100 by 100. `up` and `along` are the labels of the axes.
function drawPlot({ name, note, latest, period, shapes, up, along, marks }) {
  const svg = shape("svg", { viewBox: "0 0 100 100", preserveAspectRatio: "none", role: "img", "aria-label": name });
  svg.append(...shapes);
  const ticks = (kind, labels) => make("div", "ticks " + kind, ...labels.map((label) => make("span", "", label)));
  const frame = make("div", "frame", ticks("up", up), make("div", "plot", svg, ...marks), ticks("along", along));
  return make("figure", "", make("figcaption", "", name, make("span", "latest", make("b", "", latest), make("small", "", period))), frame, make("p", "note", note));
}

function drawGenerations(generations) {
  const wins = (it) => orDash(it.longest_wins, (share) => count(share * it.groups_with_longest) + " of " + count(it.groups_with_longest) + " groups");
  const describe = (it) => make("div", "replica", make("dl", "",
    entry("generation", it.generation), entry("scores", count(it.scores)), entry("reward", decimal(it.mean) + " \u00b1 " + decimal(it.deviation)),
    entry("characters", orDash(it.mean_response_characters, count)), entry("repeated", orDash(it.repeated, percent)),
    entry("longest wins", wins(it)), entry("without spread", orDash(it.without_spread, percent)), entry("truncated", percent(it.truncated))));
  return make("div", "", make("h2", "", "All scores of each generation"), make("div", "", ...generations.map(describe)));
}

// === the chosen period ===

const chosenPoints = () => runPoints.filter((it) => view.period && it.endTime > view.period.from && it.time < view.period.to);

function makeClickable(plot, name) {
  Object.assign(plot, { tabIndex: 0, role: "group", ariaLabel: name + ": the arrow keys choose a time" });
  plot.dataset.focus = name;
  plot.onclick = (event) => {
    const { left, width } = plot.getBoundingClientRect();
    chooseAround(100 * (event.clientX - left) / width);
    $("samples").scrollIntoView({ block: "nearest" });
  };
  plot.onkeydown = (event) => {
    const chosen = chosenPoints(), last = chosen.at(-1);
    if (event.key === "ArrowLeft") chooseAround(last ? chosen[0].left - CLICK_RADIUS : 100);
    if (event.key === "ArrowRight") chooseAround(last ? last.left + last.width + CLICK_RADIUS : 0);
  };
}

// Chooses the point at a place of the axis, and its neighbours of the same generation.
function chooseAround(x) {
  const hit = runPoints.findLast((it) => it.left <= x) ?? runPoints[0];
  const near = runPoints.filter((it) => Math.abs(it.x - hit.x) <= CLICK_RADIUS && it.generation === hit.generation);
  choosePeriod({ from: near[0].time, to: near.at(-1).endTime });
  markPeriod();
}

function markPeriod() {
  const chosen = chosenPoints();
  for (const mark of document.querySelectorAll(".period")) {
    mark.setAttribute("x", chosen[0]?.left ?? 0);
    mark.setAttribute("width", sum(chosen, (it) => it.width));
  }
}

$("whole-run").onclick = () => { choosePeriod(null); markPeriod(); };
