/** A call to a sidecar got no answer; what the sidecar refuses comes as a value instead. */
import { defineErrors } from "@quorate/common";

export const protoErrors = defineErrors({
  not_an_operator: {
    means: "The certificate belongs to the cluster, but not to an operator. Nothing was changed.",
    todo: 'Make one on a node\'s machine with "quorate certs operator NAME", and pass it with --cert.',
  },
  operation_refused: {
    means: "A node can't do what an operator has asked for. The message has the reason.",
  },
  rpc_refused: {
    means: "No program listens at the sidecar's address.",
    todo: "Start the sidecar, or correct the address.",
  },
  rpc_denied: {
    means: "The sidecar refused the caller, which sent no token or the token of another cluster.",
    todo: "Put this cluster's token (tokenFile, secrets/api.token) or certificates (tls) into the caller's configuration.",
  },
  rpc_reset: {
    means:
      "The connection to the sidecar broke before it answered. It may or may not have done what was asked.",
    todo: "Nothing at first: the coordinator asks again. If it continues, check the sidecar's log and the network.",
  },
  rpc_timeout: {
    means: "The sidecar didn't answer in time. It may or may not have done what was asked.",
    todo: "Nothing at first: the coordinator asks again. If it continues, check the sidecar's log and the network.",
  },
  rpc_aborted: {
    means: "The caller cancelled the call.",
    todo: "Nothing.",
  },
  rpc_protocol: {
    means: "One side sent a message that the sidecar's gRPC interface doesn't allow.",
    todo: "Check that the coordinator and the sidecar have compatible versions.",
  },
  rpc_internal: {
    means: "The sidecar failed during the call.",
    todo: "Read the sidecar's log at that time.",
  },
});

export const errorTable = protoErrors.table;
