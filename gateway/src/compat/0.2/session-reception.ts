/** The names that release 0.2 exported from session/reception.ts. */
export { Acceptor as Reception, maxDescriptors } from "../../workers/acceptor.ts";
