/** A running orchestrator of an earlier release starts the web page's server by this path. */
import "../../../../web-server/src/main.ts";
