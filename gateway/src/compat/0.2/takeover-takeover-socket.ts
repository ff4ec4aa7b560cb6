/** The names that release 0.2 exported from takeover/takeover-socket.ts. */
export {
  TakeoverSocket,
  type TakeoverHost as House,
  type TakeoverSocketOptions,
} from "../../takeover/takeover-socket.ts";
