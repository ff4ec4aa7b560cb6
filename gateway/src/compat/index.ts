/** What `@quorate/gateway` exported in the first release. */
export { gatewayConfigSchema as configSchema } from "@quorate/config/gateway-config.ts";
export type { Endpoint } from "../route/endpoint.ts";
export {
  type FollowerEndpoint,
  fixedServer,
  type LeaderSource,
  SettableLeaderSource,
  type View,
} from "../route/leader-source.ts";
export { SidecarWatch } from "../route/sidecar-watch.ts";
