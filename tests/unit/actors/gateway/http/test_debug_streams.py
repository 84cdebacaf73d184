"""A client that has stopped reading its debug stream cannot keep other clients out."""

import asyncio
from contextlib import closing

from trouped.actors.gateway.http.debug_streams import STREAMS_MAX, EventStreams


class Get:
    """A request for a stream."""

    method = "GET"

    def __init__(self) -> None:
        self.writable, self.closed = True, False

    def begin(self, response) -> None:
        assert response.status == 200

    def end(self) -> None:
        self.closed = True


def test_a_stalled_stream_gives_way_when_all_are_open():
    with closing(asyncio.new_event_loop()) as loop:
        streams, gets = EventStreams(loop, ()), [Get() for _ in range(STREAMS_MAX)]

        def start(get):
            return streams._start(get, lambda stream: None)  # the loop does not run to end it

        assert not any(map(start, gets))
        assert start(Get()).status == 503

        gets[3].writable = False

        assert start(Get()) is None
        assert [get for get in gets if get.closed] == [gets[3]]
