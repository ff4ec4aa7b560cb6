/** What the web page's API (services/web/src/api.ts) shares with the operations that hand out its logins. */

export type Role = "look" | "operate";

export type Place = { readonly id: string; readonly url: string };
