/** The modules of c1ecebb3 below fleet/. package.json leads their paths here. */
import * as hosts from "../../../services/fleet/src/hosts.ts";
import { answering } from "./output.ts";

export {
  found,
  makeCluster,
  makeNodeAt,
  removeCluster,
  removeNodeAt,
  removeUnfinished,
  seatsFor,
  suspend,
  wake,
  whileAwake,
} from "../../../services/fleet/src/clusters.ts";
export {
  alone,
  authorityFile,
  changeFleet,
  clusterIn,
  type Fleet,
  type FleetOption,
  fleetDir,
  fleetFile,
  gatewaysKey,
  hostDir,
  keeperOf,
  lockFleetFile,
  openFleet,
  operatorTls,
  type Seated,
  saveFleet,
  secretsOf,
} from "../../../services/fleet/src/fleet-file.ts";
export {
  configureHosts,
  giveBucket,
  type InitOptions,
  mayBecome,
  prepare,
  runHost,
  withHosts,
} from "../../../services/fleet/src/hosts.ts";
export {
  askWhoSleeps,
  callHosts,
  complaintsOf,
  type Greeting,
  greet,
  greetHosts,
  type Hindrance,
  type Inventory,
  type Order,
  order,
  orders,
  type Sleep,
} from "../../../services/fleet/src/orders.ts";

export const down = answering(hosts.down);
export const init = answering(hosts.init);
export const listHosts = answering(hosts.listHosts);
export const up = answering(hosts.up);
