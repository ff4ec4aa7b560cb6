/** Release 0.1 exported a fleet's agent by this name, and its agent restarts so. */
import "../../../services/fleet/src/agent-main.ts";
