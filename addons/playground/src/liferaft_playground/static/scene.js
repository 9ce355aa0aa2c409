// The parts of the page that a lesson shows and highlights. lessons.py lists their names.

/** The part that explains a kind of message. Without that part, the message has no label. */
const EXPLAINED_BY = {
  PreVote: "pre-votes",
  PreVoteReply: "pre-votes",
  AppendEntries: "logs",
  AppendEntriesReply: "logs",
};

/** The scene of a `LessonView`, or of free play for null. Free play shows all parts. */
export class Scene {
  constructor(lesson) {
    this.isFree = !lesson;
    this.parts = lesson?.parts;
    // While time runs, the text describes an earlier picture.
    this.focus = lesson?.is_waiting ? lesson.text.focus : [];
  }

  shows(part) {
    return this.isFree || this.parts.includes(part);
  }

  /** Return the attribute `data-focus` of an element with these names: null, or the matches. */
  highlight(...names) {
    return names.filter((name) => this.focus.includes(name)).join() || null;
  }

  /** Return a picture without the clients, timers, pre-votes and messages that are not shown. */
  reduce(picture) {
    const node = (each) => {
      // A pre-candidate has changed neither its term nor its vote. In the paper it is a follower.
      const isFolded = each.role === "pre-candidate" && !this.shows("pre-votes");
      const timer = this.shows("timers") ? each.timer : null;
      return { ...each, timer, role: isFolded ? "follower" : each.role };
    };
    const message = (each) =>
      each.kind in EXPLAINED_BY && !this.shows(EXPLAINED_BY[each.kind])
        ? { ...each, word: "" }
        : each;
    return {
      ...picture,
      nodes: picture.nodes.map(node),
      clients: picture.clients.filter(({ name }) => this.shows(name)),
      messages: picture.messages.map(message),
    };
  }
}
