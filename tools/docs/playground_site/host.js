// Sends the requests of the page to Python in a worker. This replaces the add-on's host.js.

export const LOADING = "Loading Python and liferaft into your browser (15 MB)…";
export const HOME = "../";

const worker = new Worker(new URL("worker.js", import.meta.url), { type: "module" });
const failed = new Promise((_, reject) => {
  worker.onerror = () => reject(new Error("this browser cannot load Python: try a newer one"));
});

/** Send a request in JSON, and return the answer in JSON. The page sends one request at a time. */
export function send(request) {
  const answered = new Promise((resolve) => worker.onmessage = ({ data }) => resolve(data));
  worker.postMessage(request);
  return Promise.race([answered, failed]);
}
