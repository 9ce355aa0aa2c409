// Requests to the dashboard's /api. The token comes from the address and stays in this tab.

import { useEffect, useState } from "preact/hooks";

const SAMPLES_MAX = 3600;
const EVENTS_MAX = 500;
const REFRESH_MS = 2000;

/** Move a token from the address into the tab's storage, and return whether there was one. */
export function takeToken() {
  const given = new URLSearchParams(location.hash.slice(1)).get("token");
  if (given) {
    sessionStorage.setItem("token", given);
    history.replaceState(null, "", location.pathname);
  }
  return Boolean(given);
}

/** Fetch a path under /api. The token is in a header, because servers log the addresses. */
function send(path, body) {
  return fetch(`api/${path}`, {
    method: body === undefined ? "GET" : "POST",
    headers: {
      "Authorization": `Bearer ${sessionStorage.getItem("token") ?? ""}`,
      "Content-Type": "application/json",
    },
    body,
  });
}

/** Show the answer to a GET in place of the page. A link cannot send a header. */
export async function show(path) {
  const response = await send(path);
  location.assign(URL.createObjectURL(await response.blob()));
}

/** Pass each event of a stream to `take`, until it ends. EventSource cannot send a header. */
async function follow(path, take) {
  const response = await send(path);
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let unfinished = "";
  while (true) {
    const { done, value } = await reader.read();
    if (done) return;
    const lines = (unfinished + value).split("\n");
    unfinished = lines.pop();
    for (const line of lines) {
      if (line.startsWith("data:")) take(JSON.parse(line.slice("data:".length)));
    }
  }
}

/** Return the text of a GET, or of a POST with the text `body`. An error has the HTTP `status`. */
export async function requestText(path, body) {
  const response = await send(path, body);
  if (response.ok) return response.text();
  // A proxy answers with HTML while the dashboard restarts.
  const answer = await response.json().catch(() => ({}));
  const text = answer.detail || answer.title || `the server answered with ${response.status}`;
  throw Object.assign(new Error(text), { status: response.status });
}

/** Return the JSON of a GET. */
export async function request(path) {
  return JSON.parse(await requestText(path));
}

/**
 * Read a path unless it is null, and again every two seconds if `repeats`. The last data stays
 * after an error. `readWall` is the time at which it arrived. `get` reads the path once.
 */
export function useData(path, repeats = true, get = request) {
  const [state, setState] = useState({});
  useEffect(() => {
    if (path === null) return setState({});
    let timer, isCurrent = true;
    const read = async () => {
      try {
        const data = await get(path);
        if (isCurrent) setState({ path, data, readWall: Date.now() / 1000 });
      } catch (error) {
        if (isCurrent) setState((old) => ({ ...(old.path === path && old), path, error }));
      }
      if (isCurrent && repeats) timer = setTimeout(read, REFRESH_MS);
    };
    read();
    return () => {
      isCurrent = false;
      clearTimeout(timer);
    };
  }, [path]);
  return state.path === path ? state : {};
}

/** Follow the cluster: its newest `moment`, and the `samples` and `events` of the last hour. */
export function useCluster() {
  const [cluster, setCluster] = useState({ samples: [], events: [] });
  useEffect(() => {
    const connect = async () => {
      try {
        const past = await request("history");
        // The stream begins with all events.
        setCluster((old) => ({ ...old, ...past, events: [], error: undefined }));
      } catch (error) {
        setCluster((old) => ({ ...old, error }));
        if (error.status !== 401) setTimeout(connect, REFRESH_MS);
        return;
      }
      try {
        await follow("stream", (update) => setCluster((old) => updated(old, update)));
      } catch (error) {
        // If the server is gone, the next attempt shows that on the page.
        console.debug("The stream has broken.", error);
      }
      setTimeout(connect, REFRESH_MS);
    };
    connect();
  }, []);
  return cluster;
}

function updated(cluster, { moment, events }) {
  // A dashboard that has just started has no moment yet. The page keeps its last one, as old data.
  if (!moment) return cluster;
  const isNew = moment.sample.time_wall !== cluster.samples.at(-1)?.time_wall;
  return {
    ...cluster,
    moment,
    receivedAt: performance.now(),
    samples: isNew ? [...cluster.samples, moment.sample].slice(-SAMPLES_MAX) : cluster.samples,
    events: [...cluster.events, ...events].slice(-EVENTS_MAX),
  };
}
