"""The interceptor that lets breakpoints and handler faults match the calls of clients."""

from __future__ import annotations

from functools import partial

from trouped.actors.runtime.debugger import Input
from trouped.actors.runtime.decoding import ClientCall
from trouped.actors.runtime.handler_faults import InjectedFaultError
from trouped.actors.runtime.loop_actor import LoopActor
from trouped.actors.runtime.matching import CALL_TYPES
from trouped.faults.verbs import FROM_CLIENTS
from trouped.net.containment import guarded
from trouped.net.grpc.call import Call
from trouped.net.grpc.router import Handler
from trouped.net.grpc.rpcs import Rpc


def intercept(actor: LoopActor, rpc: Rpc, handler: Handler) -> Handler:
    """Return a handler that passes its calls through the gateway's debugger."""
    if rpc.method not in CALL_TYPES or not rpc.concerns_data:
        return handler

    def deliver(call: Call, body: ClientCall) -> None:
        try:
            actor.observer.before_call(body)
        except InjectedFaultError as error:  # the connection would contain it
            actor.loop.call_exception_handler({"message": str(error), "exception": error})
            return
        if not call.closed:
            guarded(call, handler, call, body.data)()

    def handle(call: Call, data: bytes) -> None:
        if actor.debugger.is_engaged or actor.observer.fault is not None:
            body = ClientCall(rpc, data)
            actor.debugger.offer(Input(FROM_CLIENTS, body, partial(deliver, call, body), len(data)))
        else:
            handler(call, data)

    return handle
