/** The fleet/databases.ts of c1ecebb3, whose names other modules have, too. package.json leads their paths here. */
export {
  branch,
  type CreateOptions,
  change,
  create,
  type Described,
  drop,
  limit,
  list,
  listDropped,
  psql,
  restore,
  show,
  spares,
  url,
} from "../../../../fleet/src/databases.ts";
