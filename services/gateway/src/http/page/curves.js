// The curves of the chosen run, and of those that it is compared with. A click on one chooses the period of the samples.

const MAX_PROMOTION_LABELS = 4,
  MAX_GENERATION_COLUMNS = 4,
  MAX_CRITERION_CURVES = 16,
  LARGE_CURVES = 3;
// A click chooses the points within this percentage of the axis.
const CLICK_RADIUS = 1.5;

// The figures that have a curve. `value` and `chance` read them from a point, and return null if they are undefined.
const SHARE = { format: percent, isShare: true, floor: 0, ceiling: 1 };
const MAIN_CURVES = [
  {
    name: "reward",
    value: (it) => (it.scores ? it.mean : null),
    format: decimal,
    hasBand: true,
    note: "Mean raw score, by the number of responses so far.",
  },
  {
    name: "response length",
    value: (it) => it.mean_response_characters,
    format: count,
    floor: 0,
    coversUnscored: true,
    note: "Mean number of characters, with or without a score.",
  },
  {
    name: "repeated responses",
    value: (it) => it.repeated,
    ...SHARE,
    note: "Seen before. A healthy policy can repeat too.",
  },
];
const GROUP_CURVES = [
  {
    name: "longest response wins",
    value: (it) => it.longest_wins,
    chance: (it) => it.longest_wins_by_chance,
    ...SHARE,
    note: "Within groups. Dotted: by chance.",
  },
  {
    name: "groups without spread",
    value: (it) => it.without_spread,
    ...SHARE,
    note: "Equal scores, so GRPO learns nothing.",
  },
  {
    name: "without a score",
    value: (it) => (it.unscored === undefined ? null : it.unscored / it.responses),
    format: (share) => (100 * share).toFixed(1) + "%",
    isShare: true,
    floor: 0,
    ceiling: 0.01,
    coversUnscored: true,
    note: "Share of all responses.",
  },
];
const MASS_CURVE = {
  name: "label mass",
  value: (it) => it.label_mass ?? null,
  format: decimal,
  floor: 0,
  ceiling: 1,
  note: "Where it is low, verdicts mean little.",
};

let runPoints = []; // those of the chosen run

// Returns the curves that any of the shown runs has. The checks stand beside the reward.
function listCurves(shown) {
  const [reward, ...others] = MAIN_CURVES,
    points = shown.flatMap((it) => it.points);
  const namesOf = (kind) => [...new Set(shown.flatMap((it) => it.status[kind].map(({ name }) => name)))];
  const scoreOf = (kind, name) => (point) => (Object.hasOwn(point[kind] ?? {}, name) ? point[kind][name] : null);
  // among several runs, the mark of an onset would seem to belong to all
  const marked = shown.length > 1 ? [] : shown[0].status.checks;

  const checks = namesOf("checks").map((name) => ({
    name: "check: " + name,
    value: scoreOf("checks", name),
    format: decimal,
    fallen: marked.find((it) => it.name === name),
    note: `Not trained on. In all, it has scored ${counted(
      sum(
        shown.flatMap((it) => it.status.checks),
        (it) => (it.name === name ? it.scores : 0),
      ),
      "response",
    )}.`,
  }));
  const parts = namesOf("parts").flatMap((name) => {
    const score = {
      name: "part: " + name,
      value: scoreOf("parts", name),
      format: decimal,
      note: "Mean score, before its scale and weight.",
    };
    const contribution = {
      name: "contribution: " + name,
      value: scoreOf("part_values", name),
      format: decimal,
      note: "Mean value in the reward, after its scale and weight.",
    };
    const isScaled = points.some((point) => (contribution.value(point) ?? score.value(point)) !== score.value(point));
    return isScaled
      ? [contribution, score]
      : [{ ...score, note: "Mean score, which is also its value in the reward." }];
  });
  const curves = [
    { ...reward, fallen: marked.find((it) => it.divergence) ?? marked.find(onsetOf) },
    ...checks,
    ...parts,
    ...others,
    ...judgeCurves(points),
    ...GROUP_CURVES,
  ];
  return curves.map((curve, index) => ({ ...curve, isLarge: index < LARGE_CURVES }));
}

// Returns the curves of the criteria that most points have, and of the label mass; none for a reward model.
function judgeCurves(points) {
  if (points.every((it) => it.label_mass === null)) return [];

  const pointsByName = new Map();
  for (const name of points.flatMap((it) => [...it.criteria.keys()]))
    pointsByName.set(name, (pointsByName.get(name) ?? 0) + 1);
  // a name that only one prompt has would be a single dot
  const recurring = [...pointsByName].filter(([, times]) => times > 1 || points.length < 3);
  const names = recurring
    .sort((a, b) => b[1] - a[1])
    .slice(0, MAX_CRITERION_CURVES)
    .map(([name]) => name)
    .sort();
  const toCurve = (name) => ({
    name,
    value: (it) => it.criteria.get(name) ?? null,
    format: decimal,
    note: "Mean verdict on this criterion.",
  });
  return [...names.map(toCurve), MASS_CURVE];
}

// === figures ===

const countResponses = (point) => point.spread.scores + (point.unscored ?? 0);

// Places the points on an axis that counts responses, so that pauses of the trainer leave no gaps. `total` is at 100.
function placePoints(curve, total) {
  let responsesAfter = 0;
  return curve.map((point, index) => {
    const responses = countResponses(point),
      left = (100 * responsesAfter) / total,
      width = (100 * responses) / total;
    responsesAfter += responses;
    return {
      ...point,
      ...point.spread,
      responses,
      responsesAfter,
      left,
      width,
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

// Returns the exponential moving average of a line's values. It has no bias towards 0 at the start.
function smooth(values, weight) {
  let total = 0,
    weights = 0;
  return values.map((value) => {
    total = weight * total + value;
    weights = weight * weights + 1;
    return total / weights;
  });
}

// Draws a curve for each of the shown runs. `total` responses fill the axis, and `smoothing` is from 0 to below 1.
// A click on the curve of a compared run calls `choose` with its id.
function drawFigure(curve, shown, total, smoothing, choose) {
  const { name, value } = curve;
  // the bands of several runs would hide each other
  const hasBand = curve.hasBand && shown.length === 1;
  const upper = (point) => value(point) + (hasBand ? point.deviation : 0);
  const lower = (point) => value(point) - (hasBand ? point.deviation : 0);
  const valued = shown.flatMap((it) => it.points).filter((it) => value(it) !== null);
  const values = [curve.floor, curve.ceiling, ...valued.flatMap((it) => [lower(it), upper(it)])].filter(
    Number.isFinite,
  );
  const axis = verticalAxis(values, curve.isLarge ? 5 : 2, curve.isShare);
  const trace = (line, height, weight = smoothing) =>
    smooth(line.map(height), weight).map((it, index) => line[index].x.toFixed(2) + " " + axis.place(it).toFixed(2));

  const shapes = [shape("rect", { class: "period", height: 100 })];
  for (const line of splitLines(runPoints, value)) {
    if (hasBand)
      shapes.push(
        shape("path", { class: "band", d: "M" + [...trace(line, upper), ...trace(line, lower).reverse()].join("L") }),
      );
    if (curve.chance) shapes.push(shape("path", { class: "chance", d: "M" + trace(line, curve.chance).join("L") }));
  }
  // the chosen run lies on top
  for (const { points, colour } of shown.toReversed()) {
    for (const line of splitLines(points, value)) {
      const style = "stroke: " + colour;
      if (shown.length > 1 && line[0].isPromotion)
        shapes.push(shape("path", { class: "dot", d: `M${trace(line, value)[0]}h0`, style }));
      if (smoothing) shapes.push(shape("path", { class: "raw", d: "M" + trace(line, value, 0).join("L"), style }));
      shapes.push(
        shape("path", { class: line.length > 1 ? "line" : "dot", d: "M" + trace(line, value).join("L") + "h0", style }),
      );
    }
  }
  shapes.push(...drawTooltips(curve, shown));

  // among several runs, the mark of a promotion would seem to belong to all
  const marks = shown.length > 1 ? [] : [...drawPromotions(runPoints), ...drawOnset(curve.fallen)];
  const frame = drawFrame({ name, shapes, up: axis.ticks, along: horizontalTicks(0, total, 1), marks });
  makeClickable(frame.querySelector(".plot"), name, (x, y) => {
    // a plot is about three times as wide as it is high
    const distances = shown.map(({ points }) => {
      const drawn = splitLines(points, value).flatMap((line) =>
        smooth(line.map(value), smoothing).map((it, index) => Math.hypot(line[index].x - x, (axis.place(it) - y) / 3)),
      );
      return smallest(drawn);
    });
    const nearest = distances.indexOf(smallest(distances));
    if (nearest > 0) choose(shown[nearest].id);
  });
  const note = curve.note + (hasBand ? " Shaded: one deviation to each side." : "");
  return drawCaptioned(
    { ...curve, note },
    shown.length > 1 ? drawLatestOfEach(curve, shown, smoothing) : drawLatest(curve, smoothing),
    frame,
  );
}

const describeCovered = (curve, { scores, responses }) =>
  counted(responses, "response") + (curve.coversUnscored || scores === responses ? "" : ` (${count(scores)} scored)`);

// Covers each point of the longest run with a tooltip.
function drawTooltips(curve, shown) {
  const responsesOf = (run) => run.points.at(-1)?.responsesAfter ?? 0;
  const [longest] = shown.toSorted((a, b) => responsesOf(b) - responsesOf(a));
  const describe = (point) =>
    `${orDash(curve.value(point), curve.format)} in ${describeCovered(curve, point)} of generation ${point.generation}, from ${clockTime(point.time)}`;

  return longest.points.map(({ x, left, width }) => {
    const lines = shown.flatMap(({ label, points }) => {
      const point = points.find((it) => it.left <= x && x <= it.left + it.width);
      return point ? [(shown.length > 1 ? label + ": " : "") + describe(point)] : [];
    });
    return shape("rect", { x: left, width, height: 100 }, lines.join("\n"));
  });
}

// Returns the value at which a curve ends as it is drawn, and what that covers.
function describeEnd(curve, points, smoothing) {
  const { value, format } = curve;
  const line = splitLines(points, value).at(-1),
    point = line?.at(-1);
  if (!point) return { text: DASH, extent: "" };

  const text = format(smooth(line.map(value), smoothing).at(-1));
  if (smoothing) return { text, extent: "end of the smoothed curve" };
  return {
    text,
    extent: point === points.at(-1) ? "last " + describeCovered(curve, point) : "at " + clockTime(point.time),
  };
}

function drawLatest(curve, smoothing) {
  const { text, extent } = describeEnd(curve, runPoints, smoothing);
  return latestFigure(text, extent);
}

function drawLatestOfEach(curve, shown, smoothing) {
  const ends = shown.map(({ points }) => describeEnd(curve, points, smoothing));
  const legends = shown.map(({ colour, label }, index) =>
    Object.assign(make("span", "legend", swatch(colour), ends[index].text), {
      title: `${label}: ${ends[index].extent}`,
    }),
  );
  const extents = [...new Set(ends.map((it) => it.extent).filter(Boolean))];
  return make(
    "span",
    "latest-of-each",
    ...legends,
    make("small", "", extents.length > 1 ? "last point of each" : extents.join()),
  );
}

const latestFigure = (text, period) => make("span", "latest", make("b", "", text), make("small", "", period));
const drawCaptioned = ({ name, note, isLarge }, latest, frame) =>
  make("figure", isLarge ? "large" : "", make("figcaption", "", name, latest), frame, make("p", "note", note));

const onsetOf = (check) => check?.divergence?.since ?? check?.falling_since;

// Shades the part of the run since a check began to fall, in the colour of its warning.
function drawOnset(check) {
  const since = onsetOf(check),
    first = since && runPoints.find((it) => it.endTime > since);
  if (!first) return [];
  const mark = placed(make("div", check.divergence ? "onset bad" : "onset wait"), first.left),
    last = runPoints.at(-1);
  mark.style.right = 100 - last.left - last.width + "%";
  return [mark];
}

function drawPromotions(points) {
  const promotions = points.filter((it) => it.isPromotion);
  return promotions.map((point) => {
    const label =
      promotions.length === 1 && point.left > 15 && point.left < 80
        ? "generation " + point.generation
        : point.generation;
    return placed(
      make("div", "promotion", make("span", "", promotions.length <= MAX_PROMOTION_LABELS ? label : "")),
      point.left,
    );
  });
}

function drawHistogram({ from, width, counts }, lastCallTime) {
  const name = "recent scores",
    barWidth = 100 / counts.length,
    axis = verticalAxis([0, 2, ...counts], 2);
  const edge = (index) => (from + index * width).toFixed(Math.max(0, Math.ceil(-Math.log10(width))));
  const shapes = counts.map((scores, index) => {
    const y = axis.place(scores),
      tooltip = `${count(scores)} from ${edge(index)} to ${edge(index + 1)}`;
    return shape(
      "rect",
      { class: "bin", x: (index + 0.05) * barWidth, y, width: 0.9 * barWidth, height: 100 - y },
      tooltip,
    );
  });
  const along = counts.length ? horizontalTicks(from, from + counts.length * width) : [];
  const latest = latestFigure(count(sum(counts, (it) => it)), "10 to 20 min up to " + clockTime(lastCallTime));
  return drawCaptioned(
    { name, note: "Of one generation." },
    latest,
    drawFrame({ name, shapes, up: axis.ticks, along }),
  );
}

function drawGenerations(generations, ofRun) {
  const wins = (it) =>
    orDash(
      it.longest_wins,
      (share) => count(share * it.groups_with_longest) + " of " + count(it.groups_with_longest) + " groups",
    );
  const describe = (it) =>
    make(
      "div",
      "replica",
      make(
        "dl",
        "",
        entry("generation", it.generation),
        entry("scores", count(it.scores)),
        entry("reward", decimal(it.mean) + " \u00b1 " + decimal(it.deviation)),
        entry("characters", orDash(it.mean_response_characters, count)),
        entry("repeated", orDash(it.repeated, percent)),
        entry("longest wins", wins(it)),
        entry("without spread", orDash(it.without_spread, percent)),
        entry("truncated", percent(it.truncated)),
      ),
    );
  return make(
    "div",
    "",
    make("h2", "", "All scores" + ofRun + " by generation"),
    make("div", "", ...generations.map(describe)),
  );
}

// === the chosen period ===

const chosenPoints = () =>
  runPoints.filter((it) => view.period && it.endTime > view.period.from && it.time < view.period.to);

// `chooseRunAt` gets the place of a click, in percent of the plot.
function makeClickable(plot, name, chooseRunAt) {
  Object.assign(plot, { tabIndex: 0, role: "group", ariaLabel: name + ": the arrow keys choose a time" });
  plot.dataset.focus = name;
  plot.onclick = (event) => {
    const { left, top, width, height } = plot.getBoundingClientRect();
    const x = (100 * (event.clientX - left)) / width;
    chooseRunAt(x, (100 * (event.clientY - top)) / height);
    chooseAround(x);
    revealSamples();
  };
  plot.onkeydown = (event) => {
    const chosen = chosenPoints(),
      last = chosen.at(-1);
    if (event.key === "ArrowLeft") chooseAround(last ? chosen[0].left - CLICK_RADIUS : 100);
    if (event.key === "ArrowRight") chooseAround(last ? last.left + last.width + CLICK_RADIUS : 0);
  };
}

// Chooses the point at a place of the axis, and its neighbours of the same generation.
function chooseAround(x) {
  const hit = runPoints.findLast((it) => it.left <= x) ?? runPoints[0];
  if (!hit) return;
  const near = runPoints.filter((it) => Math.abs(it.x - hit.x) <= CLICK_RADIUS && it.generation === hit.generation);
  choosePeriod({ from: near[0].time, to: near.at(-1).endTime });
  markPeriod();
}

function markPeriod() {
  const chosen = chosenPoints();
  for (const mark of document.querySelectorAll(".period")) {
    mark.setAttribute("x", chosen[0]?.left ?? 0);
    mark.setAttribute(
      "width",
      sum(chosen, (it) => it.width),
    );
  }
}

$("whole-run").onclick = () => {
  choosePeriod(null);
  markPeriod();
};
