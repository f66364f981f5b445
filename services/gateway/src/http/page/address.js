// The state that the page's URL holds, so that a view, a run or a comparison can be shared. It stands after the #, so
// no server and no log sees it.

const VIEWS = ["runs", "cluster", "score"];
const RUN_FIELDS = ["model", "tenant", "run", "pin"];
const MAX_SMOOTHING = 95;

const linkParameters = () => new URLSearchParams(location.hash.slice(1));
// A URL that was written by hand may leave some out.
const givenFields = (run) => RUN_FIELDS.filter((field) => run[field] !== undefined);

// Returns the view, the smoothing in percent, and the runs. The first run is the chosen one, and is compared with the others.
function readAddress() {
  const link = linkParameters();
  const length = link.has("response") ? 0 : largest(RUN_FIELDS.map((field) => link.getAll(field).length));
  const readRun = (_, index) => Object.fromEntries(RUN_FIELDS.map((field) => [field, link.getAll(field)[index]]));
  return {
    view: link.has("response") ? "score" : (VIEWS.find((it) => it === link.get("view")) ?? "runs"),
    runs: Array.from({ length }, readRun),
    smoothing: Math.min(MAX_SMOOTHING, Math.max(0, Number(link.get("smooth")) || 0)),
  };
}

// Returns a link to the present state, with some changes.
function linkTo(changes) {
  const { view, runs, smoothing } = { ...readAddress(), ...changes };
  const link = new URLSearchParams(view === "runs" ? {} : { view });
  for (const run of runs) for (const field of givenFields(run)) link.append(field, run[field]);
  if (smoothing) link.set("smooth", smoothing);
  return "#" + link;
}

// Changes the URL without an entry in the browser's history.
function replaceAddress(changes) {
  history.replaceState(null, "", linkTo(changes));
  showView();
}

function showView() {
  const shown = readAddress().view;
  for (const view of VIEWS) {
    $(view + "-view").hidden = view !== shown;
    Object.assign($(view + "-link"), { href: linkTo({ view }), ariaCurrent: view === shown ? "page" : null });
  }
}

addEventListener("hashchange", showView);
showView();
