// Runs the `Tab` of liferaft_playground.requests under Pyodide.

import { loadPyodide } from "./pyodide/pyodide.mjs";

async function download(name) {
  const response = await fetch(name);
  if (!response.ok) throw new Error(`${name} cannot be loaded: ${response.status}`);
  return response;
}

async function start() {
  const [python, packages, script] = await Promise.all([
    loadPyodide(),
    download("python.zip").then((response) => response.arrayBuffer()),
    download("adapt.py").then((response) => response.text()),
  ]);
  python.unpackArchive(packages, "zip");
  python.runPython(script);
  return python.globals.get("answer");
}

const started = start();

self.onmessage = async ({ data }) => {
  try {
    self.postMessage((await started)(data));
  } catch (error) {
    self.postMessage(JSON.stringify({ error: `Python failed: ${error.message}` }));
  }
};
