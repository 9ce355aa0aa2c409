// Chooses the address that a client tries next, and when. Each address has a separate backoff, so
// a dead server does not delay the connection to its successor.

const BACKOFF_FIRST_MS = 20;
const BACKOFF_MAX_MS = 1_000;
const CONNECT_FIRST_MS = 1_000;
const CONNECT_MAX_MS = 3_000;
const IGNORE_REDIRECT_MAX_MS = 200; // how long redirects to an unreachable server are ignored
const REDIRECTS_AT_ONCE_MAX = 2;
const ADDRESSES_MAX = 64; // limits how far redirects can grow the list

/** The addresses at which a client finds its servers. Times are in milliseconds. */
export class Addresses {
  #servers;
  #current;
  #named = null;
  #redirects = 0;
  #isSeeking = false;

  constructor(texts) {
    this.#servers = texts.map(serverAt);
    [this.#current] = this.#servers;
  }

  /** The address in use. */
  get current() {
    return this.#current.text;
  }

  /** The timeout for connecting to the current address. */
  get connectTimeout() {
    if (this.#servers.length === 1) return CONNECT_MAX_MS;
    return Math.min(CONNECT_FIRST_MS * 2 ** this.#current.attempts, CONNECT_MAX_MS);
  }

  /** Record a redirect to another address. */
  redirected(text) {
    this.#named = this.#servers.find((server) => server.text === text) ?? null;
    if (this.#named) return;
    if (this.#servers.length >= ADDRESSES_MAX) {
      this.#servers.splice(this.#servers.findLastIndex((server) => server !== this.#current), 1);
    }
    this.#named = serverAt(text);
    this.#servers.push(this.#named);
  }

  /** Record a successful connection, which resets the backoff of all addresses. */
  connected() {
    if (!this.#isSeeking) return;
    this.#isSeeking = false;
    for (const server of this.#servers) server.attempts = 0;
  }

  /**
   * Choose the next address, and return how long to wait before connecting. `isGone` is true if the
   * current server was unreachable or silent, and false if it refused the client.
   */
  chooseNext(now, isGone) {
    const left = this.#current;
    const named = this.#named;
    this.#named = null;
    this.#isSeeking = true;
    left.attempts += 1;
    left.retryAt = now + pauseAfter(left.attempts);
    left.goneUntil = isGone ? Math.min(left.retryAt, now + IGNORE_REDIRECT_MAX_MS) : now;
    this.#redirects = named ? this.#redirects + 1 : 0;
    if (named && named.goneUntil <= now) {
      this.#current = named;
      if (this.#redirects <= REDIRECTS_AT_ONCE_MAX) return 0;
      return Math.max(named.retryAt - now, pauseAfter(1));
    }
    const earliest = now + pauseAfter(1);
    const dueAt = (server) => Math.max(server.retryAt, earliest);
    const start = this.#servers.indexOf(left) + 1;
    const inTurn = [...this.#servers.slice(start), ...this.#servers.slice(0, start)];
    this.#current = inTurn.reduce((best, server) => (dueAt(server) < dueAt(best) ? server : best));
    return dueAt(this.#current) - now;
  }
}

function serverAt(text) {
  return { text, attempts: 0, retryAt: 0, goneUntil: 0 };
}

function pauseAfter(attempts) {
  return Math.min(BACKOFF_FIRST_MS * 2 ** (attempts - 1), BACKOFF_MAX_MS) *
    (0.5 + Math.random() / 2);
}
