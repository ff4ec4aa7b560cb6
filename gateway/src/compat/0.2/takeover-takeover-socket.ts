/** The names that release 0.2 exported from takeover/takeover-socket.ts. */
export {
  type TakeoverHost as House,
  TakeoverSocket,
  type TakeoverSocketOptions,
} from "../../takeover/takeover-socket.ts";
