// The health of the cluster: the number of ready replicas and the worst warning in the header, and all warnings in a list.

// Warnings of these kinds mean wrong rewards or refused calls.
const GRAVE_KINDS = ["missed_answers", "divergence", "stopped_key", "invalid_keys", "refused_rollouts"];

const isDown = (replica) => COLOURS[replica.state] === "bad";
// A replica on standby holds another version, and is no part of the fleet that serves.
const fleetOf = (status) => status.replicas.filter((it) => it.state !== "standby");
// The status lists a replica once for each loaded generation, as in "a" and "a+2".
const configuredName = (replica) => (replica.kind === "engine" ? replica.name : replica.name.replace(/\+\d+$/, ""));
const countReplicas = (replicas) => new Set(replicas.map(configuredName)).size;

// Returns the replicas that are down. One that is lost with several generations comes once.
function listDown(status) {
  const named = status.replicas
    .filter(isDown)
    .map((it) => (it.state === "lost" ? { ...it, name: configuredName(it) } : it));
  return [...new Map(named.map((it) => [it.name, it])).values()];
}

// Returns all warnings, the worst first. Each has a text, a level, and the changes of the URL that lead to its cause.
function listWarnings(status) {
  const ofCluster = (level, text) => ({ level, text, place: { view: "cluster" } });
  const levelOf = ({ kind }) => (GRAVE_KINDS.includes(kind) ? "bad" : "wait");
  const describeWait = (it) => [it.model, it.tenant && "tenant " + it.tenant, it.message].filter(Boolean).join(": ");
  const outages = status.waits.filter((it) => !it.tenant),
    holds = status.waits.filter((it) => it.tenant);

  const rows = [...status.usage, ...status.named_runs].filter((it) => it.run),
    label = labeller(rows);
  const ofRuns = rows.flatMap((row) =>
    row.run.warning_details.map((it) => ({
      level: levelOf(it),
      text: `${label(row)}: ${it.kind === "divergence" ? "the reward may be hacked" : it.message}`,
      place: { view: "runs", runs: [idOf(row)] },
    })),
  );

  const warnings = [
    ...outages.map((it) => ofCluster(["asleep", "loading"].includes(it.reason) ? "wait" : "bad", describeWait(it))),
    ...(status.registry_fault ? [ofCluster("bad", status.registry_fault)] : []),
    ...listDown(status).map((it) =>
      ofCluster("bad", [`the replica ${it.name} is ${it.state}`, it.reason].filter(Boolean).join(": ")),
    ),
    ...status.warning_details.map((it) => ofCluster(levelOf(it), it.message)),
    ...ofRuns,
    ...status.replicas
      .filter((it) => it.slowdown)
      .map((it) => ofCluster("wait", `the replica ${it.name} is ${it.slowdown} times slower than others`)),
    ...status.replicas
      .filter((it) => it.is_idle)
      .map((it) => ofCluster("wait", `the replica ${it.name} is ready, but gets no work`)),
    ...status.vanished_gateways.map((name) => ofCluster("wait", `${name} has vanished without shutting down`)),
    ...holds.map((it) => ofCluster("wait", describeWait(it))),
  ];
  return warnings.sort((a, b) => (b.level === "bad") - (a.level === "bad"));
}

function drawHealth(status) {
  const total = countReplicas(fleetOf(status)),
    ready = countReplicas(status.replicas.filter((it) => it.state === "ready"));
  const isAsleep = status.models.every((it) => it.is_asleep);
  if (isAsleep) drawHeadline("wait", "asleep");
  else
    drawHeadline(
      ready === 0 ? "bad" : ready < total ? "wait" : "good",
      `${ready} of ${counted(total, "replica")} ready`,
    );

  const warnings = listWarnings(status),
    [worst] = warnings;
  const drawWarning = (it) => Object.assign(make("a", it.level, it.text), { href: linkTo(it.place) });
  const more = Object.assign(make("a", "more", `and ${warnings.length - 1} more`), {
    href: linkTo({ view: "cluster" }),
  });
  // the view of the cluster begins with all of them
  $("worst").hidden = !worst || readAddress().view === "cluster";
  $("worst").className = worst?.level ?? "";
  showIfChanged("worst", ...warnings.slice(0, 1).map(drawWarning), ...(warnings.length > 1 ? [more] : []));
  $("warnings").hidden = !worst;
  showIfChanged("warnings", ...warnings.map(drawWarning));
}

function drawHeadline(level, text) {
  $("line").className = "tag " + level;
  showIfChanged("line", text);
}
