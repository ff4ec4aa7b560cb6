/** A running agent of an earlier release restarts by this path. */
import "../../../../fleet/src/agent-main.ts";
