/** Release 0.1 exported the web page's server by this name, and its orchestrator starts it so. */
import "../../../services/web-server/src/main.ts";
