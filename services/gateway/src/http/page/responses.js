// Draws responses by their scores, with verdicts and coloured tokens. The form and the samples both use it.

// Returns for each item the texts of its response's tokens, and the positions before and after each; null if they are
// unknown. `context` has the prompt and the variables of all items.
async function findTokens(context, items, options, signal) {
  // the prompt ends where a conversation differs from one with another response, and no response starts like both
  const request = {
    items: [{ ...context, responses: ["a", "0"] }, ...items],
    options: { ...options, token_texts: true },
  };
  const [probes, ...tokenized] = (await post("assay/v1/tokenize", request, signal)).items ?? [];

  return tokenized.map(({ results: [{ ids, token_texts: texts }] }) => {
    const differences = probes.results.map((probe) => ids.findIndex((id, index) => id !== probe.ids[index]));
    const start = Math.max(1, smallest(differences.filter((index) => index >= 0)));
    if (!texts || start >= ids.length) return null;
    return {
      texts: texts.slice(start),
      positions: Array.from({ length: ids.length - start + 1 }, (_, index) => start + index),
    };
  });
}

// Returns the tokens of a result with the change of the score after each. The tokens of one character count as one.
function scoreChanges({ texts, steps }) {
  if (!texts || steps?.length !== texts.length + 1) return [];
  const changes = [];
  texts.forEach((text, index) => {
    if (text || !changes.length) changes.push({ text, before: steps[index] });
    const last = changes.at(-1);
    last.after = steps[index + 1];
    last.change = last.after - last.before;
  });
  return changes;
}

function drawToken({ text, after, change }, largestChange) {
  const token = make("span", "token", text),
    strength = largestChange ? Math.round((55 * Math.abs(change)) / largestChange) : 0;
  token.style.background = `color-mix(in srgb, var(${change > 0 ? "--accent" : "--bad"}) ${strength}%, transparent)`;
  token.title = `${change > 0 ? "+" : ""}${decimal(change)}, to ${decimal(after)}`;
  return token;
}

const COLOUR_NOTE =
  "Blue tokens raise the score of the text so far, and red ones lower it; point at a token for the numbers. " +
  "The template's closing tokens are shown too. This shows where the model changes its mind, not why. " +
  "Most reward models are trained only on the last token, so earlier scores can be noise, and removing a token need not undo its change.";

const MASS_NOTE =
  "The label mass is the probability that the judge answers with one of its labels at all. Where it is low, the value means little.";

// Draws the verdicts of a response. `rubric` is empty if the judge has used its own criteria.
function drawVerdicts(verdicts, rubric) {
  const hasPairs = verdicts.some((it) => it.disagreement !== undefined);
  const names = ["value", ...(hasPairs ? ["disagreement"] : []), "label mass"];
  const rows = verdicts.map((it, index) => {
    const given = rubric[index],
      text =
        given?.text ??
        given?.criterion ??
        given?.description ??
        (typeof given === "string" ? given : "criterion " + (index + 1));
    const numbers = [it.value, ...(hasPairs ? [it.disagreement] : []), it.label_mass];
    const criterion = make("td", "", it.name || text);
    if (it.name && given?.text && given.text !== it.name) criterion.append(" ", quiet(given.text));
    if ((given?.weight ?? 1) !== 1) criterion.append(" ", quiet(`(weight ${given.weight})`));
    return make("tr", "", criterion, ...numbers.map((value) => make("td", "number", value?.toFixed(3) ?? DASH)));
  });
  const head = make("tr", "", make("th", "", "criterion"), ...names.map((name) => make("th", "number", name)));
  return make("table", "verdicts", make("thead", "", head), make("tbody", "", ...rows));
}

// Draws what a judge has written, as plain text. It is open if it explains a missing score.
function drawCritique({ criterion, opponent, text }, rowTexts, isOpen) {
  const title =
    `critique: ${criterion}` + (opponent === undefined ? "" : `, against “${String(rowTexts[opponent]).slice(0, 60)}”`);
  const critique = make("details", "critique", make("summary", "", title), make("div", "text", text));
  critique.open = isOpen;
  return critique;
}

// Draws a bar from 0 to the score, on a scale from `low` to `high`.
function drawBar(score, low, high) {
  const part = (value) => (high > low ? (100 * value) / (high - low) : 0) + "%";
  const fill = make("i"),
    zero = make("b");
  fill.style.left = part(Math.min(0, score) - low);
  fill.style.width = part(Math.abs(score));
  zero.style.left = part(-low);
  zero.hidden = low === 0 || high === 0;
  return make("div", "bar", fill, zero);
}

// Draws the contribution of a part to a reward, with the score behind it if that differs.
function drawPart(name, score, value = score) {
  return make(
    "span",
    "tag",
    `${name} ${orDash(value, decimal)}` + (value === score ? "" : ` from a score of ${decimal(score)}`),
  );
}

// Draws the status of a result, and the fallback reward that it has got.
function drawOutcome({ status, substitute, substitute_reason }) {
  if (substitute === undefined) return [tag(status)];
  return [tag(substitute_reason ?? status), make("b", "", `got ${substitute.toFixed(3)} instead`)];
}

// Draws responses, highest first and unscored ones last. Each is a result of the API, with the elements of its `head`,
// its `text`, its `rubric`, and the `changes` of its tokens.
function drawRanking(responses) {
  const scored = responses.filter((it) => it.score !== null).sort((a, b) => b.score - a.score);
  const low = Math.min(0, scored.at(-1)?.score ?? 0),
    high = Math.max(0, scored[0]?.score ?? 0);
  const largestChange = largest(responses.flatMap((it) => it.changes).map((it) => Math.abs(it.change)));

  const list = make("ol");
  for (const it of [...scored, ...responses.filter((it) => it.score === null)]) {
    const line = list.appendChild(make("li", "", make("div", "head", ...it.head)));
    for (const [name, score] of Object.entries(it.part_scores ?? {}))
      line.firstChild.append(drawPart(name, score, it.part_values?.[name]));
    for (const [name, score] of Object.entries(it.checks ?? {}))
      line.firstChild.append(make("span", "tag", `check: ${name} ${decimal(score)}`));
    if (it.tokens) line.firstChild.append(quiet(counted(it.tokens, "token")));
    if (it.score !== null) line.append(drawBar(it.score, low, high));
    if (it.problem) line.append(make("div", "fault", inWords(it.problem)));
    if (it.unread) line.append(make("div", "why", "The model did not read: " + it.unread.join(", ")));
    if (it.guesses) line.append(make("div", "why", "Guessed from the text: " + it.guesses.join(", ")));
    const tokens = it.changes.map((token) => drawToken(token, largestChange));
    line.append(make("div", "text", ...(tokens.length ? tokens : [it.text || quiet("(empty)")])));
    if (it.criteria?.length) line.append(drawVerdicts(it.criteria, it.rubric));
    const rowTexts = it.rowTexts ?? responses.map((each) => each.text);
    line.append(...(it.critiques ?? []).map((critique) => drawCritique(critique, rowTexts, it.score === null)));
  }

  const ranking = make("div", "", list);
  if (responses.some((it) => it.criteria?.length)) ranking.append(make("p", "note", MASS_NOTE));
  if (responses.some((it) => it.changes.length)) ranking.append(make("p", "note", COLOUR_NOTE));
  return ranking;
}
