/** The errors that the gateway itself answers over HTTP. Pure. */
import { type Answer, errorAnswer } from "@quorate/rest";

export class Refused extends Error {
  readonly answer: Answer;

  constructor(status: number, code: string, message: string, hint?: string) {
    super(message);
    this.answer = errorAnswer(status, code, message, null, hint);
    if (status === 503) {
      this.answer.headers.push(["Retry-After", "1"]);
    }
    if (status === 401) {
      const why = code === "PGRST302" ? "" : ` error="invalid_token", error_description="${message}"`;
      this.answer.headers.push(["WWW-Authenticate", `Bearer${why}`]);
    }
  }
}

const again = "Nothing was committed. You can repeat the request.";

export const refusals = {
  unavailable: () =>
    new Refused(503, "PGRST000", "The database can't be used now; the gateway's log says why", again),
  lost: () => new Refused(503, "PGRST001", "The connection to the database was lost", again),
  busy: () => new Refused(503, "53300", "Too many requests are waiting", again),
  late: () =>
    new Refused(504, "PGRST003", "The request took longer than rest.requestMs", "Nothing was committed."),
  gone: () => new Refused(499, "57014", "The client has left"),
  body: (max: number) =>
    new Refused(413, "54000", `The body has more than ${max} bytes`, "Send less, or raise rest.bodyBytes."),
  answer: (max: number) =>
    new Refused(
      413,
      "54000",
      `The answer has more than ${max} bytes`,
      "Nothing was committed. Use limit, or raise rest.answerBytes.",
    ),
  /** Not 502 or 503: proxies and libraries repeat those. */
  unknown: () =>
    new Refused(
      500,
      "08007",
      "Outcome unknown: the database did not confirm the commit",
      "All of the request or nothing was committed. Check before you repeat it.",
    ),
  bug: () => new Refused(500, "PGRSTX00", "Internal error; the gateway's log says more"),
};
