/** The types of what is printed as JSON. json-fields.ts asks the compiler for their fields, so this file never runs. */
import type { Name, Result } from "@quorate/control/operations/index.ts";
import type { Action, Preview, Session, Topics } from "@quorate/web/api.ts";

export type Printed = { [Of in Name as `json ${Of}`]: Result<Of> } & {
  [Of in keyof Topics as `api ${Of}`]: Topics[Of];
} & {
  "api session": Session;
  "api action": Action;
  "api previews": Preview;
};
