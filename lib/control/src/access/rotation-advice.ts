/** What an operator must know after a step of "quorate certs rotate", wherever the authority is kept. */
import { say } from "../report.ts";

export function sayRotated(isRetired: boolean, source: string, ...more: readonly string[]): void {
  const lines = isRetired
    ? [
        "The old authority is retired: the cluster refuses its certificates.",
        `Clients that know only the old one still connect, but also trust whoever has its key. Give them ${source}.`,
      ]
    : [
        "A new authority signs now, and both are trusted. Clients that know only the old one still connect.",
        ...more,
        'Then run "quorate certs rotate --retire".',
      ];
  say(lines.join("\n"));
}
