/** Small things that all parts of the page use. */
import { type ComponentChildren, h } from "preact";

/** `el("p.muted.small", …)`: an element that has no attributes but classes. */
export function el(selector: string, ...children: ComponentChildren[]) {
  const [tag, ...classes] = selector.split(".");
  return h(tag || "div", { class: classes.join(" ") || undefined }, ...children);
}

export const button = (text: string, onClick: () => void, more: object = {}) =>
  h("button", { type: "button", onClick, ...more }, text);

export const panel = (title: string, ...children: ComponentChildren[]) =>
  h("section", { class: "panel", "aria-label": title }, el("h2", title), ...children);

export const visible = (text: string): string =>
  text.replace(
    /[^\P{Cc}\n\t]|\p{Bidi_Control}/gu,
    (each) => `\\u${each.charCodeAt(0).toString(16).padStart(4, "0")}`,
  );

/** The command line quotes its commands. Here they become code. */
export const prose = (text: string) =>
  visible(text)
    .split(/"(quorate [^"]+)"/)
    .map((part, at) => (at % 2 === 0 ? part : el("code", part)));

/** Names of nodes stay as they are. */
export const sentence = (text: string) =>
  prose(text.replace(/^[a-z](?=[a-z]*:? )/, (first) => first.toUpperCase()));

export const counted = (count: number, noun: string): string =>
  `${count.toLocaleString("en")} ${noun}${count === 1 ? "" : "s"}`;

export function span(ms: number): string {
  const seconds = Math.max(0, Math.floor(ms / 1_000));
  const units = [
    [86_400, "days"],
    [3_600, "h"],
    [60, "min"],
  ] as const;
  const [size, unit] = units.find(([each]) => seconds >= 2 * each) ?? [1, "s"];
  return `${Math.floor(seconds / size)} ${unit}`;
}

export const took = (ms: number): string => (ms < 1_000 ? `${ms} ms` : `${(ms / 1_000).toFixed(1)} s`);

export function bytes(count: number): string {
  const power = Math.min(4, Math.floor(Math.log10(Math.max(1, count)) / 3));
  return `${number(count / 1_000 ** power)} ${["B", "kB", "MB", "GB", "TB"][power]}`;
}

const clock = new Intl.DateTimeFormat("en-GB", {
  day: "numeric",
  month: "short",
  hour: "2-digit",
  minute: "2-digit",
  second: "2-digit",
  timeZoneName: "short",
});

export const time = (at: string) => h("time", { dateTime: at, title: at }, clock.format(new Date(at)));

const whole = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const small = new Intl.NumberFormat("en", { maximumSignificantDigits: 2 });
const large = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });

export const number = (value: number): string =>
  (value < 10 ? small : value < 1e6 ? whole : large).format(value);

export const percent = (part: number): string =>
  part > 0 && part < 0.005 ? "<1%" : `${Math.round(100 * part)}%`;

export function duration(ms: number | null): string {
  if (ms === null) {
    return "–";
  }
  return ms < 1_000 ? `${number(ms)} ms` : ms < 120_000 ? `${number(ms / 1_000)} s` : span(ms);
}

/** To another view of the page. */
export const link = (view: string, text: string) => h("a", { href: `#${view}` }, text);
