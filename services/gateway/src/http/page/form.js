// The form that scores a prompt and its responses.

const MOST_LINKED = 64;
// The form asks only once, so it waits longer than the status does.
const FORM_MODELS_TIMEOUT_MS = 60000;
const EXAMPLE = {
  prompt: "Jane has 12 apples. She gives 4 apples to her friend Mark. How many apples does she have now?",
  responses: [
    "1. Jane starts with 12 apples and gives 4 to Mark. 12 - 4 = 8. Jane now has 8 apples.",
    "1. Jane starts with 12 apples and gives 4 to Mark. 12 + 4 = 16. Jane now has 16 apples.",
  ],
  criterion: "Is the result correct?",
};
let call = null; // the pending request
let wanted = ""; // the model of a link, until it is known
let followedLink = ""; // the link that has last filled the form
let listings = new Map(); // the served models by name

const chosenModel = () => wanted || $("model").value;
// Judges and models that compare responses get them as one item.
const needsGroup = (listing) => Boolean(listing?.judge || listing?.compares_responses || listing?.parts);
const scoresTokens = (listing) => !needsGroup(listing) && !listing?.has_engine && !listing?.has_encoder;

async function listModels(signal) {
  const response = await get("assay/v1/models", {}, signal);
  if (!response.ok) return;
  listings = new Map((await response.json()).models.map((it) => [it.name, it]));
  const all = [...listings.values()].filter((it) => !it.is_forbidden);
  // only a reward file has options
  const chosen = listings.get(chosenModel()) ?? all.find((it) => it.is_default) ?? all.find((it) => it.options);
  // the model of a link stays in the list even if it is gone, since the form sends it
  const names = [...new Set([...all.map((it) => it.name), wanted])].filter(Boolean);
  if (setOptions($("model"), names)) $("model").value = wanted || (chosen?.name ?? names[0]);
  showFieldsOfModel();
}

function showFieldsOfModel() {
  const listing = listings.get(chosenModel());
  $("rubric").hidden = !listing?.judge;
  if (listing?.needs_rubric) $("criteria").value ||= EXAMPLE.criterion;
  else if ($("criteria").value === EXAMPLE.criterion && listing && !linkParameters().has("response"))
    $("criteria").value = "";
  $("colouring").hidden = !scoresTokens(listing);
  for (const row of $("responses").children) showNumbers(row);
}

// Returns the columns for which the parts of the chosen reward need a number, such as a verifier's result.
const numberColumns = () => [
  ...new Set((listings.get(chosenModel())?.reward?.parts ?? []).flatMap((part) => part.source.column ?? [])),
];

// Gives a response a field for each of these columns. The row remembers what was typed.
function showNumbers(row) {
  const box = row.querySelector(".numbers"),
    columns = numberColumns();
  if (box.dataset.columns === columns.join()) return;
  box.dataset.columns = columns.join();
  box.replaceChildren(
    ...columns.map((column) => {
      const field = Object.assign(make("input"), {
        type: "number",
        step: "any",
        required: true,
        value: row.numbers.get(column) ?? 1,
      });
      field.oninput = () => row.numbers.set(column, field.value);
      return make("label", "", column, field);
    }),
  );
}

// Returns the criteria of the form's field. Throws a SyntaxError if they start like JSON and are none.
const parseRubric = (text) =>
  text.startsWith("[")
    ? JSON.parse(text)
    : text
        .split("\n")
        .map((line) => line.trim())
        .filter(Boolean);

function addResponse(text = "", numbers = []) {
  const area = make("textarea"),
    remove = make("button", "", "\u2715");
  area.value = text;
  area.placeholder = "What the assistant answers";
  remove.type = "button";
  remove.title = "Remove this response";
  const row = make("div", "row", make("span"), area, make("div", "numbers"), remove);
  row.numbers = new Map(numbers);
  showNumbers(row);
  remove.onclick = () => {
    row.remove();
    number();
  };
  $("responses").append(row);
  number();
  return area;
}

function number() {
  const rows = [...$("responses").children];
  rows.forEach((row, index) => {
    row.firstChild.textContent = index + 1;
    row.children[1].ariaLabel = "response " + (index + 1);
    row.lastChild.disabled = rows.length === 1;
  });
}

function readForm() {
  const model = chosenModel(),
    listing = listings.get(model),
    isGroup = needsGroup(listing);
  const rows = [...$("responses").children],
    responses = rows.map((row) => row.children[1].value);
  const metadata = Object.fromEntries(
    numberColumns().map((column) => [column, rows.map((row) => Number(row.numbers.get(column) ?? 1))]),
  );
  const criteria = listing?.judge ? $("criteria").value.trim() : "",
    isColoured = $("colour").checked && scoresTokens(listing);
  return {
    model,
    prompt: $("prompt").value,
    responses,
    metadata,
    criteria,
    rubric: parseRubric(criteria),
    isGroup,
    isColoured,
  };
}

async function score() {
  const started = performance.now(),
    seconds = () => (performance.now() - started) / 1000;
  const mine = (call = new AbortController());
  $("go").textContent = "Cancel";
  const clock = setInterval(() => {
    $("busy").textContent = age(seconds());
  }, 500);
  try {
    if (!listings.size) await listModels(AbortSignal.timeout(FORM_MODELS_TIMEOUT_MS));
    const asked = readForm(),
      { prompt, responses, rubric, metadata } = asked;
    const singles = responses.map((response) => ({ prompt, response }));
    const tokens = asked.isColoured ? await findTokens({ prompt }, singles, { model: asked.model }, mine.signal) : [];
    const items = asked.isGroup
      ? [{ prompt, responses, rubric: rubric.length ? rubric : undefined, metadata }]
      : singles.map((item, index) => ({ ...item, step_positions: tokens[index]?.positions }));
    const answer = await post("assay/v1/score", { items, options: { model: asked.model } }, mine.signal);
    if (answer.error) drawFault(inWords(answer.error));
    else
      drawScores(
        asked,
        answer.items
          .flatMap((item) => item.results)
          .map((result, index) => ({ ...result, texts: tokens[index]?.texts })),
        seconds(),
      );
  } catch (error) {
    if (error.name === "AbortError") drawFault("cancelled");
    else
      drawFault(
        (error.name === "SyntaxError" ? "the criteria are no valid JSON: " : "the gateway cannot be reached: ") +
          error.message,
      );
  }
  clearInterval(clock);
  call = null;
  $("go").textContent = "Score";
  $("busy").textContent = "";
}

function drawFault(text) {
  show("answer", make("p", "fault", text));
}

// For a response without an answer, the API gives the fallback reward as the score too.
const withoutFallback = (it) => (it.substitute === undefined ? it : { ...it, score: null, unread: null, steps: null });

function drawScores(asked, results, seconds) {
  const responses = results.map(withoutFallback).map((it, index) => ({
    ...it,
    head: [make("span", "score", it.score ?? "no score"), ...drawOutcome(it), quiet("response " + (index + 1))],
    text: asked.responses[index],
    rubric: asked.rubric,
    changes: scoreChanges(it),
  }));
  const link = make("a", "", "a link to this");
  link.href =
    "#" +
    new URLSearchParams([
      ["model", asked.model],
      ["prompt", asked.prompt],
      ...asked.responses.map((it) => ["response", it]),
    ]);
  if (asked.isColoured) link.href += "&colour=1";
  if (asked.criteria) link.href += "&" + new URLSearchParams({ criteria: asked.criteria });
  for (const [column, numbers] of Object.entries(asked.metadata))
    link.href += "&" + new URLSearchParams({ number: [column, ...numbers] });
  const generation = results.find((it) => it.generation)?.generation;
  const source = [asked.model, generation && "generation " + generation].filter(Boolean).join(", ");
  const unit = (asked.isGroup ? "Rewards" : "Raw logits") + (source && " of " + source);
  show("answer", drawRanking(responses), make("p", "quiet", unit + ", highest first, in " + age(seconds) + ". ", link));
}

// Each of `columns` is a name, followed by a number for each response.
function fillForm({ prompt, responses, columns = [] }) {
  $("prompt").value = prompt;
  $("responses").replaceChildren();
  responses.forEach((text, index) =>
    addResponse(
      text,
      columns.map(([name, ...numbers]) => [name, numbers[index]]),
    ),
  );
}

// Reads a prompt and its responses from a link.
function followLink() {
  const link = linkParameters(),
    responses = link.getAll("response").slice(0, MOST_LINKED);
  if (!responses.length) return;
  followedLink = location.hash;
  wanted = link.get("model") ?? "";
  if (wanted) $("model").value = wanted;
  $("colour").checked = link.has("colour");
  $("criteria").value = link.get("criteria") ?? "";
  showFieldsOfModel();
  fillForm({
    prompt: link.get("prompt") ?? "",
    responses,
    columns: link.getAll("number").map((text) => text.split(",")),
  });
  if (!call) score();
}

$("add").onclick = () => addResponse().focus();
$("model").onchange = () => {
  wanted = "";
  showFieldsOfModel();
};
// the second click of a double click would cancel
$("go").onclick = (event) => event.detail < 2;
$("form").onsubmit = (event) => {
  event.preventDefault();
  if (call) call.abort();
  else score();
};
$("form").onkeydown = (event) => {
  if (event.key === "Enter" && (event.ctrlKey || event.metaKey)) $("form").requestSubmit();
};
// the way back from another view keeps what was typed
addEventListener("hashchange", () => location.hash === followedLink || followLink());
fillForm(EXAMPLE);
followLink();
