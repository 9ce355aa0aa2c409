// Sends the requests of requests.py to `make playground`. The documentation site replaces this
// file by one that runs Python in a worker.

const TAB = crypto.randomUUID();

export const LOADING = "Starting the nodes…";
export const HOME = null;

/** Send a request in JSON, and return the answer in JSON. */
export async function send(body) {
  const response = await fetch(`api/${TAB}`, { method: "POST", body }).catch(() => {
    throw new Error("the playground does not answer: start it again, and reload this page");
  });
  if (!response.ok) throw new Error("the playground failed: its terminal tells why");
  return response.text();
}
