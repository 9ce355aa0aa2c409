const $ = (selector) => document.querySelector(selector);
const parameters = new URLSearchParams(location.search);
const room = parameters.get("room") || "lobby";
const url = `rooms/${encodeURIComponent(room)}`;

document.title = $("h1").textContent = `# ${room}`;
$("#name").value = sessionStorage.name ?? "guest";
$("#say").hidden = parameters.has("before");
$("#newest").hidden = !parameters.has("before");
$("#newest").href = `?${new URLSearchParams({ room })}`;

function paragraph([name, text]) {
  const line = document.createElement("p");
  line.appendChild(document.createElement("b")).append(name);
  line.appendChild(document.createElement("span")).append(text);
  line.classList.toggle("own", name === sessionStorage.name);
  return line;
}

// The browser reconnects by itself. Each event has all recent lines, so a gap loses none.
const events = new EventSource(url + location.search);
events.onerror = () => $("#status").textContent = "Reconnecting…";
events.onmessage = ({ data }) => {
  const [start, lines] = JSON.parse(data);
  $("#status").textContent = "Connected";
  $("#earlier").hidden = start === 0;
  $("#earlier").href = `?${new URLSearchParams({ room, before: start })}`;
  $("#lines").replaceChildren(...lines.map(paragraph));
  $("#lines").scrollTop = $("#lines").scrollHeight;
};

$("#say").onsubmit = async (event) => {
  event.preventDefault();
  sessionStorage.name = $("#name").value;
  $("#send").disabled = $("#text").readOnly = true;
  const isSent = await fetch(url, {
    method: "POST",
    headers: { "Content-Type": "application/json" },
    body: JSON.stringify([$("#name").value, $("#text").value]),
  }).then((response) => response.ok, () => false);
  $("#send").disabled = $("#text").readOnly = false;
  $("#error").textContent = isSent ? "" : "Not confirmed. If it does not appear, send it again.";
  if (isSent) $("#text").value = "";
};
