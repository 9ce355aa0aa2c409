// Connections to a server over TCP, TLS and Unix sockets.

import net from "node:net";
import tls from "node:tls";

/**
 * Begin to connect, and call `onUp` when the socket is ready. `security` is null for a connection
 * without TLS, or the options of Node's tls.connect: ca, cert, key, servername.
 */
export function openSocket(address, security, onUp) {
  const place = parseAddress(address);
  const socket = security
    ? tls.connect({ servername: nameOf(place), ...place, ...security, minVersion: "TLSv1.3" })
    : net.connect(place);
  socket.setNoDelay(true);
  socket.once(security ? "secureConnect" : "connect", onUp);
  return socket;
}

function parseAddress(text) {
  if (text.startsWith("unix:")) return { path: text.slice(5) };
  const at = text.lastIndexOf(":");
  const host = text.slice(0, at).replace(/^\[|\]$/g, "");
  return { host, port: Number(text.slice(at + 1)) };
}

/** The TLS server name (SNI); empty for an IP address. */
function nameOf({ host }) {
  return host && !net.isIP(host) ? host : "";
}
