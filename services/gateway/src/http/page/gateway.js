// Requests to the gateway, with the key that this tab holds.

const STATUS_TIMEOUT_MS = 4000;
// Time without any data after which a long download fails.
const STALL_TIMEOUT_MS = 60000;
const KEY = "assay-key";
let downloadedAt = -Infinity; // when a long download has last got data
const signed = (headers = {}) => {
  const key = sessionStorage.getItem(KEY);
  return key ? { ...headers, authorization: "Bearer " + key } : headers;
};

function get(path, parameters = {}, signal = AbortSignal.timeout(STATUS_TIMEOUT_MS)) {
  const address = path + "?" + new URLSearchParams(Object.entries(parameters).filter((it) => it[1] !== undefined));
  return fetch(address, { cache: "no-store", headers: signed(), signal });
}

// Yields the lines of a response as they arrive, until `controller` aborts it.
async function* fetchLines(path, parameters, controller) {
  const watch = () => setTimeout(() => controller.abort(new Error("the download has stalled")), STALL_TIMEOUT_MS);
  let timer = watch();
  const response = await get(path, parameters, controller.signal);
  if (!response.ok) throw new Error((await response.json()).error);

  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  for (let rest = "", chunk; !(chunk = await reader.read()).done;) {
    controller.signal.throwIfAborted();
    clearTimeout(timer);
    timer = watch();
    downloadedAt = performance.now();
    const lines = (rest + chunk.value).split("\n");
    rest = lines.pop();
    yield* lines;
  }
}

// A trial on this page is an evaluation, and no part of a run.
async function post(path, request, signal) {
  const headers = signed({ "content-type": "application/json", "x-assay-probe": "1" });
  const response = await fetch(path, { method: "POST", headers, body: JSON.stringify(request), signal });
  return response.json().catch(() => ({ error: "HTTP status " + response.status }));
}

// Formats an error: an object with a place and a message, or a text if the request was not admitted.
const inWords = (problem) => (problem.path ? problem.path + ": " : "") + (problem.message ?? problem);
