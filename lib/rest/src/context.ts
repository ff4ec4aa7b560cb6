/** What is known about a request before its table or function is looked at. */
import type { Preferences } from "./preferences.ts";
import type { Query } from "./query.ts";
import type { Namespace, Schema } from "./schema.ts";
import type { Options, Request } from "./types.ts";

export type Context = {
  request: Request;
  options: Options;
  schema: Schema;
  namespace: Namespace;
  query: Query;
  preferences: Preferences;
  /** `GET` or `HEAD`. */
  isRead: boolean;
};
