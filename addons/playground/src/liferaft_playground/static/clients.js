// The clients. Each has an input field in free play, the state of its call, and its view of the list.

import { useState } from "preact/hooks";
import { html, Icon } from "./dashboard/parts.js";
import { Rows } from "./logs.js";

const STATES = {
  waiting: ["unknown", "connecting"],
  sent: ["unknown", "sent"],
  repeated: ["warning", "repeated"],
  done: ["good", "done"],
  failed: ["bad", "failed"],
};
const SUGGESTED = { alice: "milk", bob: "eggs", carol: "tea" };

export function Clients({ picture, scene, player }) {
  return html`
    <div class="callers">
      ${picture.clients.map((client) =>
        html`<${Client} client=${client} picture=${picture} scene=${scene} player=${player} />`
      )}
    </div>
  `;
}

function Client({ client, picture, scene, player }) {
  const { name, call, rows } = client, { methods, nodes } = picture;
  const [text, setText] = useState("");
  const [chosen, setStaleAt] = useState("");
  const staleAt = nodes.some((node) => node.name === chosen) ? chosen : "";
  const send = async (text) => {
    const answer = await player.act("Call", { client: name, text, stale_at: staleAt });
    if (answer) player.play();
    return answer;
  };
  const submit = async (event) => {
    event.preventDefault();
    if (methods) send(text);
    else if (await send(`add(${JSON.stringify(text || SUGGESTED[name])})`)) setText("");
  };
  const automate = async (event) => {
    const is_on = event.target.checked;
    if (await player.act("Automate", { client: name, is_on }) && is_on) player.play();
  };
  const [kind, state] = STATES[call?.state] ?? [];
  const automatic = html`
    <label><input type="checkbox" checked=${client.is_automatic}
      onChange=${automate} />automatic</label>
  `;
  const inputs = html`
    <form onSubmit=${submit}>
      <input aria-label=${methods ? `Call of ${name}` : `New item of ${name}`} value=${text}
        maxlength=${methods ? 500 : 40} onInput=${(event) => setText(event.target.value)}
        placeholder=${methods ? "method(1, 2)" : SUGGESTED[name]} />
      <button>${methods ? "Call" : "Add"}</button>
    </form>
    <div class="reads">
      <select aria-label="Reads of ${name}" value=${staleAt} onChange=${(event) =>
        setStaleAt(event.target.value)}>
        <option value="">linearizable</option>
        ${nodes.map((node) => html`<option value=${node.name}>stale, at ${node.name}</option>`)}
      </select>
      ${!methods && html`<button type="button" onClick=${() => send("items()")}>Read</button>`}
    </div>
  `;
  return html`
    <section class="card caller" aria-label=${name} data-focus=${scene.highlight(name)}>
      <header><h2>${name}</h2>${scene.isFree && automatic}</header>
      ${scene.isFree && inputs}
      <p class="progress">
        ${call
          ? html`<${Icon} kind=${kind} /> <code>${call.text}</code> <b>${state}</b>
              ${
            client.open_calls > 1 && `, ${client.open_calls - 1} more`
          } <span>${call.outcome}</span>`
          : html`<span class="muted">no call yet</span>`}
      </p>
      ${!methods && html`
        <${Rows} rows=${rows} label="List of ${name}" empty="no items seen"
          focus=${scene.highlight(`list ${name}`)}
          onDone=${scene.isFree && ((id) => send(`complete(${id})`))} />
      `}
    </section>
  `;
}
