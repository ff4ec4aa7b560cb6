/** The fleet/databases.ts of c1ecebb3, whose names other modules have, too. package.json leads their paths here. */
import { formatPicture } from "../../../lib/control/src/status/cluster-status.ts";
import * as databases from "../../../services/fleet/src/databases.ts";
import type { FleetOption } from "../../../services/fleet/src/fleet-file.ts";
import { answering, type JsonOption, printing } from "./output.ts";

export { type CreateOptions, type Described, psql } from "../../../services/fleet/src/databases.ts";

export const branch = answering(databases.branch);
export const change = answering(databases.change);
export const create = answering(databases.create);
export const drop = answering(databases.drop);
export const limit = answering(databases.limit);
export const list = answering((options: FleetOption & JsonOption) => databases.list(options));
export const listDropped = answering(databases.listDropped);
export const restore = answering(databases.restore);
export const spares = answering(databases.spares);

export const show = (name: string, options: FleetOption & JsonOption) =>
  printing(
    options,
    () => databases.show(name, options),
    (picture) => console.log(formatPicture(picture)),
  );

export const url = (name: string, options: FleetOption & JsonOption & { readonly all?: boolean }) =>
  printing(
    options,
    () => databases.url(name, options),
    (described) => console.log(described.url),
  );
